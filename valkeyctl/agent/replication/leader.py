"""The health check of a replication group, and the wiring of the parts that use the API server."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from valkeyctl.agent.env import Environment
from valkeyctl.agent.monitor import DatasetState, ServerState, of_dataset
from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.agent.reconcile.leader import Leader
from valkeyctl.agent.reconcile.lock import Duty, Held, ReconcileLock
from valkeyctl.agent.reconcile.outcome import ReconcileResult
from valkeyctl.agent.reconcile.routing import Clients
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.candidates import AOF_KINDS
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import DeclaredDataset, read_declared_dataset
from valkeyctl.kube.labels import FAILOVER, REPLICA
from valkeyctl.kube.status import read_status

if TYPE_CHECKING:
    from valkeyctl.agent.replication.main import ReplicationAgent

# ----------------------------------------------------------------------------------------------------------------------
# The health check, based on the local server's state and on problems that other parts of the agent report. It is pure;
# see `agent.reconcile.health`.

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
    """Check the latest poll of the local server.

    Args:
        declared: The members in the spec; empty if not known yet.
        member_at: Maps a host name or IP address to its member.
        primary: The primary according to the failover mode, or None if unknown.
        seen: Problems that other parts of the agent have found.
    """
    live = of_dataset(state)
    if live is None:
        return HealthResult()
    me = environment.member
    role = Role.PRIMARY if live.is_primary else Role.REPLICA
    if role is Role.PRIMARY:
        listed = _listed_replicas(live, member_at)
        alive = {me, *(member for member, online in listed.items() if online)}
        problems = list(_primary_problems(me, listed, declared, primary))
    else:
        upstream = None if live.upstream is None else member_at(live.upstream.host)
        # A replica cannot see the other replicas. They count as alive, so the agents are ranked by ordinal.
        gone = {upstream} if not live.linked else set[Member | None]()
        alive = {me, *(member for member in declared if member not in gone)}
        problems = list(_replica_problems(live, upstream, declared, primary))
    if live.announces != environment.host:
        problems.append("it doesn't announce its name")
    return HealthResult((*problems, *seen), frozenset(alive), role)


def _listed_replicas(live: DatasetState, member_at: Named) -> dict[Member, bool]:
    """Return the members that replicate this primary, and whether each is online."""
    listed = live.view(Endpoint(Member(0, 0), "", "", "")).replicas
    named = [(member_at(replica.at.host), replica.online) for replica in listed]
    return {member: online for member, online in named if member is not None}


def _primary_problems(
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


def _replica_problems(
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
# Factories for client routing and the reconcile loop.

LOOK_S = 0.5
"""The timeout of a fresh poll of the local server, in seconds."""
ASK_S = 0.5
"""The timeout of requests to peers, in seconds."""


def make_clients(agent: ReplicationAgent, runtime: Runtime) -> Clients:
    """Create the loop that routes clients to the primary and the replicas."""

    def confirms(since: float) -> bool:
        # The local server may have been demoted since the last poll.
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
    """Create the reconcile loop of a replication group."""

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
        statuses = (agent.telling.or_nothing(), *agent.peers.ask(agent.known.others, ASK_S).values())
        return {
            member_status.data.replication_id: member_status.data.offset or 0
            for member_status in statuses
            if member_status.data.kind in AOF_KINDS
        }

    def attend(held: Held[DeclaredDataset]) -> ReconcileResult:
        from valkeyctl.agent.replication.heal import Way, heal  # noqa: PLC0415 - slow import

        mode = Way(
            primary=lambda: agent.decider.primary,
            asked=lambda: agent.asked_primary,
            decided_elsewhere=lambda: agent.decided_elsewhere,
            hands_off=environment_fences(runtime.environment),
            unfenced=agent.is_by_up,
            learn=agent.known.learn,
            due=due,
            besides=agent.watchers if runtime.environment.architecture == FAILOVER else None,
        )
        return heal(held, mode)

    def turns(runtime: Runtime, api: Api) -> ReconcileLock[Any]:
        return ReconcileLock(runtime, api, Duty(read, attend))

    return Leader(runtime, api=agent.api, judge=judged, turns=turns, labels=False)


def environment_fences(environment: Environment) -> bool:
    """Return whether the agents change roles through the primary Lease (Lease failover)."""
    return environment.architecture == REPLICA and environment.automatic_failover_s is not None
