"""Execution of plan steps as Valkey commands, and the reconcile of a replication group."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane import errors, reconcile
from valkeyctl.dataplane.client import Command, Dialer, Session
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S
from valkeyctl.dataplane.cluster.parse import ROLE, SAY_HOW_FAR, is_primary
from valkeyctl.dataplane.model import Directory, Endpoint, Member
from valkeyctl.dataplane.plan import Plan
from valkeyctl.dataplane.pool import ConnectionPool, MemberTracker
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.replication import plan as replication_plan
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.observe import ask
from valkeyctl.dataplane.replication.plan import Action, plan

# ----------------------------------------------------------------------------------------------------------------------
# Carry out steps at the servers of one dataset.

COMMANDS_NEEDED: tuple[str, ...] = (
    "client|kill",
    "config|get",
    "config|set",
    "failover",
    "info",
    "replconf",
    "replicaof",
)
"""Every command that observing and applying use: the rights that the operating user needs, and no more."""

HURRY_S, HURRY_EVERY_S = 0.5, 0.005
"""For how long, and how often, a replica is asked to say how far it is while its primary waits for just that."""

# What a server says when a step had taken effect already: it isn't a failure then.
_TOOK_EFFECT: Mapping[type[Action], tuple[str, ...]] = {
    replication_plan.Switchover: ("FAILOVER is not valid when server is a replica", "FAILOVER already in progress"),
    replication_plan.AbortSwitchover: ("No failover in progress",),
}


def apply(step: Action, endpoints: Mapping[Member, Endpoint], dialer: Dialer, *, timeout_s: float = TIMEOUT_S) -> None:
    """Carry out one step at its member. Repeating a step that took effect already is no error.

    Raises `errors.Unreachable`, `errors.Refused` or `errors.ErrorReply`.
    """
    with ConnectionPool(dialer, timeout_s=timeout_s, max_parallel=1) as links:
        failed = apply_all(links, [step], endpoints)
    for error in failed.values():
        raise error


def apply_all(
    links: ConnectionPool, todo: Sequence[Action], endpoints: Mapping[Member, Endpoint]
) -> Mapping[Action, errors.ValkeyctlError]:
    """Carry out steps at all their members at once, those of one member in order and in one round trip.

    Returns the steps that failed, each with its error; one that fails doesn't keep the others from being carried out.
    """
    by_member: dict[Member, list[Action]] = defaultdict(list)
    failed: dict[Action, errors.ValkeyctlError] = {}
    for step in todo:
        if step.member in endpoints:
            by_member[step.member].append(step)
        else:
            failed[step] = errors.ConnectFailed(f"{step.member} has no Pod with an address", where=step.describe())

    def talk(session: Session) -> Mapping[Action, errors.ValkeyctlError]:
        return _carry_out(session, by_member[session.endpoint.member])

    for member, told in links.each({member: endpoints[member] for member in by_member}, talk).items():
        failed.update(dict.fromkeys(by_member[member], told) if isinstance(told, errors.ValkeyctlError) else told)
    heirs = {step.heir for step in todo if isinstance(step, replication_plan.Switchover) and step not in failed}
    # What goes wrong there is no failure of the step: it only takes longer then.
    links.each({heir: endpoints[heir] for heir in heirs if heir in endpoints}, _hurry)
    return failed


def _carry_out(session: Session, todo: Sequence[Action]) -> Mapping[Action, errors.ValkeyctlError]:
    commands = [(step, command) for step in todo for command in _commands(step, session.endpoint)]
    replies = session.ask([command for _, command in commands])
    failed: dict[Action, errors.ValkeyctlError] = {}
    for (step, _), reply in zip(commands, replies, strict=True):
        if isinstance(reply, errors.ValkeyctlError) and step not in failed and not _took_effect(step, reply):
            failed[step] = reply
    return failed


def _commands(step: Action, at: Endpoint) -> list[Command]:
    match step:
        case replication_plan.Announce():
            # Whoever it is linked to hears the name when it connects again, which costs no copy.
            return [("CONFIG", "SET", "replica-announce-ip", at.host), ("CLIENT", "KILL", "TYPE", "primary")]
        case replication_plan.Promote():
            return [("REPLICAOF", "NO", "ONE")]
        case replication_plan.Replicate(to=to) | replication_plan.Demote(to=to):
            return [("REPLICAOF", to.host, to.port)]
        case replication_plan.Switchover(to=to):
            return [("FAILOVER", "TO", to.host, to.port, "TIMEOUT", replication_plan.HANDOVER_TIMEOUT_MS)]
        case replication_plan.AbortSwitchover():
            return [("FAILOVER", "ABORT")]


def _took_effect(step: Action, reply: errors.ValkeyctlError) -> bool:
    return any(text in reply.what for text in _TOOK_EFFECT.get(type(step), ()))


def _hurry(session: Session) -> None:
    """Have a replica say how far it is, until it is the primary.

    By itself it does so once a second, and for as long its primary takes no writes: measured, a gap of up to 1 s
    becomes one of 10 ms.
    """
    deadline = time.monotonic() + HURRY_S
    while time.monotonic() < deadline:
        session.tell(SAY_HOW_FAR)
        told = session.ask([ROLE])[0]
        if not isinstance(told, bytes) or is_primary(told):
            return
        time.sleep(HURRY_EVERY_S)


# ----------------------------------------------------------------------------------------------------------------------
# Bring one dataset into the declared state: the common loop over what is seen, planned and done here.

Decide = Callable[[ReplicationSpec, ReplicationView], Plan[Action]]


def converge(
    spec: ReplicationSpec,
    directory: Directory,
    dialer: Dialer,
    *,
    deadline_s: float,
    progress: Callable[[Progress], None],
    may_go_on: Callable[[], None],
    timeout_s: float = TIMEOUT_S,
    missing_since: Mapping[Member, float] | None = None,
    settle_s: float = reconcile.SETTLE_S,
    decide: Decide = plan,
) -> ReplicationView:
    """Bring the dataset into the declared state; returns the observation that shows it. See `loop.run`.

    `directory` is asked before the observations, `missing_since` is as for a `MemberTracker`, `decide` is the planner.
    """
    with ConnectionPool(dialer, timeout_s=timeout_s, max_parallel=MAX_PARALLEL) as links:
        lookout = MemberTracker[ServerView](directory, lambda at: ask(links, spec, at), missing_since=missing_since)
        work = _Work(spec, links, lookout, decide)
        return reconcile.run(work, deadline_s=deadline_s, progress=progress, may_go_on=may_go_on, settle_s=settle_s)


@dataclass
class _Work:
    """See `loop.Work`."""

    spec: ReplicationSpec
    links: ConnectionPool
    lookout: MemberTracker[ServerView]
    planner: Decide

    @property
    def name(self) -> str:
        return self.spec.instance

    def look(self) -> ReplicationView:
        return ReplicationView(self.spec.instance, self.lookout.look())

    def decide(self, view: ReplicationView) -> Plan[Action]:
        return self.planner(self.spec, view)

    def carry_out(self, todo: Sequence[Action]) -> Mapping[Action, errors.ValkeyctlError]:
        return apply_all(self.links, todo, self.lookout.endpoints)

    def summarize(self, view: ReplicationView) -> str:
        return f"{len(view.nodes)} of {len(view.outcomes)} members answer"
