"""The health check of a replication group, and the wiring of the parts that use the API server."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.candidates import LOGS
from valkeyctl.agent.monitor import ServerState
from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.agent.reconcile.leader import Leader
from valkeyctl.agent.reconcile.lock import Duty, Held, ReconcileLock
from valkeyctl.agent.reconcile.outcome import ReconcileResult
from valkeyctl.agent.replication.member_status import DatasetState, of_dataset
from valkeyctl.agent.replication.routing import Clients
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import DeclaredDataset, read_declared_dataset
from valkeyctl.kube.labels import FAILOVER, REPLICA
from valkeyctl.kube.status import read_status

if TYPE_CHECKING:
    from valkeyctl.agent.replication.main import ReplicationAgent

# ----------------------------------------------------------------------------------------------------------------------
# Is something off in the dataset? Judged by what the own server tells alone, and by what whoever decides has seen.
#
# Pure; see `agent.reconcile.health`.

Named = Callable[[str], Member | None]


def judge(
    environment: Environment,
    state: ServerState,
    declared: Collection[Member],
    *,
    member_at: Named,
    primary: Member | None,
    seen: Iterable[str] = (),
) -> HealthResult:
    """What the last look at the own server means.

    `member_at` tells whose a host name or an address is, `primary` is who was decided to be the primary as far as is
    known, and `seen` are troubles that whoever decides has seen.
    """
    live = of_dataset(state)
    if live is None:
        return HealthResult()
    me = environment.member
    role = Role.PRIMARY if live.is_primary else Role.REPLICA
    if role is Role.PRIMARY:
        listed = _listed(live, member_at)
        alive = {me, *(member for member, online in listed.items() if online)}
        found = list(_of_a_primary(me, listed, declared, primary))
    else:
        upstream = None if live.upstream is None else member_at(live.upstream.host)
        # Of the others it knows nothing, so that they count as alive: the turns are theirs by their ordinals.
        gone = {upstream} if not live.linked else set[Member | None]()
        alive = {me, *(member for member in declared if member not in gone)}
        found = list(_of_a_replica(live, upstream, declared, primary))
    if live.announces != environment.host:
        found.append("it doesn't announce its name")
    return HealthResult((*found, *seen), frozenset(alive), role)


def _listed(live: DatasetState, member_at: Named) -> dict[Member, bool]:
    """The members that follow a primary, and whether they are online."""
    listed = live.view(Endpoint(Member(0, 0), "", "", "")).replicas
    named = [(member_at(one.at.host), one.online) for one in listed]
    return {member: online for member, online in named if member is not None}


def _of_a_primary(
    me: Member, listed: dict[Member, bool], declared: Collection[Member], primary: Member | None
) -> Iterator[str]:
    if primary is not None and primary != me:
        yield f"it is a primary beside {primary}"
    for member in sorted(set(declared) - {me}):
        if member not in listed:
            yield f"{member} does not follow it"
        elif not listed[member]:
            yield f"{member} is not yet in sync"
    for member in sorted(set(listed) - set(declared)) if declared else ():
        yield f"{member} is not declared"


def _of_a_replica(
    live: DatasetState, upstream: Member | None, declared: Collection[Member], primary: Member | None
) -> Iterator[str]:
    if upstream is None:
        yield "it follows nobody of this instance"
    elif primary is not None and upstream != primary:
        yield f"it follows {upstream}, and {primary} is the primary"
    elif declared and upstream not in declared:
        yield f"it follows {upstream}, which is not declared"
    if not live.linked:
        yield "its link to its primary is not up"


# ----------------------------------------------------------------------------------------------------------------------
# Makes the parts of a dataset's agent that need the API server, out of what `agent.reconcile.leader` and
# `agent.reconcile.lock` have.
#
# Light itself, but what it makes is heavy when it runs.

LOOK_S = 0.5
"""How long a new look at the own server may take."""
ASK_S = 0.5
"""How long the other agents may take to answer."""


def make_clients(agent: ReplicationAgent, runtime: Runtime) -> Clients:
    """What leads clients to the right members."""

    def confirms(since: float) -> bool:
        # The own server may have given its role away since it was last looked at.
        live = of_dataset(agent.watch.look_again(LOOK_S))
        return live is not None and live.is_primary and live.at >= since and agent.decider.confirms(since)

    return Clients(
        runtime,
        agent.known,
        agent.peers,
        agent.api,
        lambda: agent.decider.primary,
        confirms=confirms,
        own_server=agent.own_server,
        by_up=agent.is_by_up,
    )


def make_leader(agent: ReplicationAgent, runtime: Runtime) -> Leader:
    """What heals."""

    def judged(environment: Environment, state: ServerState, declared: Collection[Member]) -> HealthResult:
        return judge(
            environment,
            state,
            declared or agent.known.members,
            member_at=agent.known.member_at,
            primary=agent.decider.primary,
            seen=agent.troubles,
        )

    def read(api: Api, namespace: str, instance: str) -> DeclaredDataset | None:
        state = read_declared_dataset(api, namespace, instance)
        agent.known.learn(state)
        status = read_status(api, namespace, instance)
        agent.known.empty = status is not None and status.empty
        return state

    def due() -> Mapping[str, int]:
        told = (agent.telling.or_nothing(), *agent.peers.ask(agent.known.others, ASK_S).values())
        return {one.data.replication_id: one.data.offset or 0 for one in told if one.data.kind in LOGS}

    def attend(held: Held[DeclaredDataset]) -> ReconcileResult:
        from valkeyctl.agent.replication.heal import Way, heal  # noqa: PLC0415 - heavy, see there

        way = Way(
            primary=lambda: agent.decider.primary,
            asked=lambda: agent.asked_primary,
            decided_elsewhere=lambda: agent.decided_elsewhere,
            hands_off=environment_fences(runtime.environment),
            unfenced=agent.is_by_up,
            learn=agent.known.learn,
            due=due,
            besides=agent.watchers if runtime.environment.architecture == FAILOVER else None,
        )
        return heal(held, way)

    def turns(runtime: Runtime, api: Api) -> ReconcileLock[Any]:
        return ReconcileLock(runtime, api, Duty(read, attend))

    return Leader(runtime, api=agent.api, judge=judged, turns=turns, labels=False)


def environment_fences(environment: Environment) -> bool:
    """Whether the agents change roles by a Lease of their own."""
    return environment.architecture == REPLICA and environment.automatic_failover_s is not None
