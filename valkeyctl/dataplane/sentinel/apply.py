"""Execution of plan steps and switchovers, and the reconcile of Sentinel monitoring."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager

from valkeyctl.dataplane import errors, reconcile
from valkeyctl.dataplane.client import Command, Credentials, Dialer, Session
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S
from valkeyctl.dataplane.cluster.parse import SAY_HOW_FAR
from valkeyctl.dataplane.model import Directory, Endpoint, Member, where
from valkeyctl.dataplane.plan import Done, Plan, Round
from valkeyctl.dataplane.pool import ConnectionPool, MemberTracker
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.sentinel import observe, steps
from valkeyctl.dataplane.sentinel.model import Sentinel, SentinelSpec, SentinelsView, SentinelView, ServerView
from valkeyctl.dataplane.sentinel.observe import sentinels_over, servers_over
from valkeyctl.dataplane.sentinel.plan import await_reach, plan
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.sentinel.steps import Action

# ----------------------------------------------------------------------------------------------------------------------
# Handovers, which go on between two servers and a Sentinel and are seen through, since writes wait meanwhile.
#
# Since 9.0 a Sentinel hands over together with the servers. Before that it promotes a replica and tells the old primary
# some 8 s later, which takes writes meanwhile that are lost. So the servers do it there: `FAILOVER TO … TIMEOUT …` has
# the primary hold back writes until that replica has all, and change its role in the same moment; then the Sentinel is
# told to choose that replica. What stops writes is the server itself, bounded by the timeout that it was given: a run
# that dies at any point leaves the old state, or the new one which the Sentinels don't know of yet. The next plan tells
# them.

GRACE_S = 3.0
COORDINATED_S = 3.0
"""How long a coordinated handover is seen through; the Sentinel has to be elected before it begins."""
_LOOK_S = 0.01


class SwitchoverRunner:
    """Carries out handovers over connections that stay open."""

    def __init__(self, sentinels: ConnectionPool, servers: ConnectionPool) -> None:
        self._sentinels = sentinels
        self._servers = servers

    def hand_over(
        self,
        step: steps.Switchover | steps.Coordinate,
        sentinels: Mapping[Member, Endpoint],
        servers: Mapping[Member, Endpoint],
    ) -> errors.ValkeyctlError | None:
        """Hand the role over; the error when the servers or the Sentinel refused. Raises nothing.

        None says that it took place, or that a Sentinel is at it: the next look tells.
        """
        primary, leader = (
            (step.member, step.sentinel) if isinstance(step, steps.Switchover) else (step.primary, step.member)
        )
        known = {**servers, **sentinels}
        gone = next((member for member in (primary, step.to, leader) if member not in known), None)
        if gone is not None:
            return errors.ConnectFailed(f"{gone} has no Pod with an address", where=step.describe())
        at = {member: servers[member] for member in (primary, step.to)}
        if isinstance(step, steps.Switchover):
            ask: Command = ("FAILOVER", "TO", step.target.host, step.target.port, "TIMEOUT", step.timeout_ms)
            error = self._move(at, primary, step.timeout_ms / 1000 + GRACE_S, ask)
            return error or self._tell(leader, sentinels, ("SENTINEL", "FAILOVER", step.name))
        error = self._tell(leader, sentinels, ("SENTINEL", "FAILOVER", step.name, "COORDINATED"))
        if error is None:
            self._move(at, primary, COORDINATED_S, None)
        return error

    def _tell(
        self, leader: Member, sentinels: Mapping[Member, Endpoint], command: Command
    ) -> errors.ValkeyctlError | None:
        told = self._sentinels.each({leader: sentinels[leader]}, lambda session: session.ask([command])[0])[leader]
        refused = isinstance(told, errors.ValkeyctlError) and "INPROG" not in told.what
        return told if refused and isinstance(told, errors.ValkeyctlError) else None

    def _move(
        self, at: Mapping[Member, Endpoint], primary: Member, within_s: float, ask: Command | None
    ) -> errors.ValkeyctlError | None:
        over = threading.Event()

        def talk(session: Session) -> None:
            if session.endpoint.member != primary:
                _hurry(session, over, within_s)
                return
            try:
                move(session, within_s, ask)
            finally:
                over.set()

        patient = self._servers.patient(within_s + 1, lane=0 if ask is None else 1)
        outcome = patient.each(at, talk)[primary]
        return outcome if isinstance(outcome, errors.ValkeyctlError) else None


def move(session: Session, within_s: float, ask: Command | None) -> None:
    """Have a primary give its role away by `ask`, and wait until it has; without, until somebody else had it so."""
    if ask is not None:
        asked = session.ask([ask])[0]
        # It may be at it already, asked by a run that died, or be a replica by now.
        if isinstance(asked, errors.ValkeyctlError) and not any(
            text in asked.what for text in ("already in progress", "not valid when server is a replica")
        ):
            raise asked
    deadline = time.monotonic() + within_s
    while time.monotonic() < deadline:
        told = session.ask([observe.ROLE])[0]
        if isinstance(told, errors.ValkeyctlError):
            raise told
        info = observe.fields(told.decode(errors="replace")) if isinstance(told, bytes) else {}
        # One that has stepped back is a replica already, and takes its role again if the other doesn't take it.
        settled = info.get("master_failover_state", "no-failover") == "no-failover"
        if settled and info.get("role") == "slave":
            return
        if settled and ask is not None:
            raise errors.ErrorReply(
                "the handover was given up by the server, which stays the primary: the replica didn't have all writes "
                "in time",
                where=where(session.endpoint),
            )
        time.sleep(_LOOK_S)
    raise errors.NoAnswer("the handover neither took place nor was given up", where=where(session.endpoint))


def _hurry(session: Session, over: threading.Event, within_s: float) -> None:
    """Have the replica tell its primary again and again how far it is, which it does by itself once a second.

    Always raises in the end: what isn't answered can't be told from what was refused, so this link isn't used again.
    """
    deadline = time.monotonic() + within_s
    while not over.is_set() and time.monotonic() < deadline:
        session.tell(SAY_HOW_FAR)
        over.wait(_LOOK_S)
    raise errors.ConnectFailed("this link was for one purpose", where=where(session.endpoint))


# ----------------------------------------------------------------------------------------------------------------------
# Carry out steps at Sentinels and servers.

SERVER_COMMANDS_NEEDED: tuple[str, ...] = ("config|get", "config|set", "failover", "info", "replconf")
"""The rights that it needs at the servers for this, and no more."""

Failures = Mapping[Action, errors.ValkeyctlError]
# What is answered when a step had taken effect already, or is being carried out: it isn't a failure then.
_TOOK_EFFECT: Mapping[type[Action], tuple[str, ...]] = {
    steps.Monitor: ("Duplicate master name", "Duplicate primary name"),
    steps.Remove: ("No such master",),
    steps.Drop: ("No such master",),
    steps.StandDown: ("No such master",),
    steps.Follow: ("INPROG",),
}


class StepExecutor:
    """Carries out steps, over connections that stay open."""

    def __init__(self, sentinels: ConnectionPool, servers: ConnectionPool, monitor_as: Credentials) -> None:
        """`monitor_as` is with what the Sentinels sign in at the servers; it is told to nobody but them."""
        self._sentinels = sentinels
        self._servers = servers
        self._handing = SwitchoverRunner(sentinels, servers)
        self._monitor_as = monitor_as

    def carry_out(
        self,
        todo: Sequence[Action],
        sentinels: Mapping[Member, Endpoint],
        servers: Mapping[Member, Endpoint],
    ) -> Failures:
        """Take steps at all their places at once, those of one place in order. Returns those that failed, and why.

        A handover comes last and by itself, so that nothing else waits for it.
        """
        handovers = [step for step in todo if isinstance(step, steps.Switchover | steps.Coordinate)]
        others = [step for step in todo if not isinstance(step, steps.Switchover | steps.Coordinate)]
        at_sentinels = [step for step in others if isinstance(step.member, Sentinel)]
        at_servers = [step for step in others if not isinstance(step.member, Sentinel)]
        failed = {
            **self._all(self._sentinels, at_sentinels, sentinels),
            **self._all(self._servers, at_servers, servers),
        }
        for step in handovers:
            error = self._handing.hand_over(step, sentinels, servers)
            failed.update({step: error} if error is not None else {})
        return failed

    def _all(self, links: ConnectionPool, todo: Sequence[Action], endpoints: Mapping[Member, Endpoint]) -> Failures:
        by_member: dict[Member, list[Action]] = defaultdict(list)
        failed: dict[Action, errors.ValkeyctlError] = {}
        for step in todo:
            if step.member in endpoints:
                by_member[step.member].append(step)
            else:
                failed[step] = errors.ConnectFailed(f"{step.member} has no Pod with an address", where=step.describe())

        def talk(session: Session) -> Failures:
            return self._one(session, by_member[session.endpoint.member])

        for member, told in links.each({member: endpoints[member] for member in by_member}, talk).items():
            failed.update(dict.fromkeys(by_member[member], told) if isinstance(told, errors.ValkeyctlError) else told)
        return failed

    def _one(self, session: Session, todo: Sequence[Action]) -> Failures:
        commands = [(step, command) for step in todo for command in commands_of(step, self._monitor_as)]
        replies = session.ask([command for _, command in commands])
        failed: dict[Action, errors.ValkeyctlError] = {}
        for (step, command), reply in zip(commands, replies, strict=True):
            if (
                isinstance(reply, errors.ValkeyctlError)
                and step not in failed
                and not _took_effect(step, command, reply)
            ):
                failed[step] = _in_our_words(reply)
        return failed


def commands_of(step: Action, monitor_as: Credentials) -> list[Command]:  # noqa: PLR0911  (one case a step)
    """What a step comes down to. Contains the password of `monitor_as` where the Sentinel needs it."""
    match step:
        case steps.Remonitor(name=name):
            return [("SENTINEL", "REMOVE", name), *_monitor(step, monitor_as)]
        case steps.Monitor():
            return _monitor(step, monitor_as)
        case steps.Remove(name=name) | steps.Drop(name=name) | steps.StandDown(name=name):
            return [("SENTINEL", "REMOVE", name)]
        case steps.SetParameters(name=name, parameters=parameters):
            return [("SENTINEL", "SET", name, *_flat(observe.set_parameters(parameters)))]
        case steps.SetQuorum(name=name, quorum=quorum):
            return [("SENTINEL", "SET", name, "quorum", quorum)]
        case steps.SetAuth(name=name) | steps.Reconnect(name=name):
            return _sign_in(name, monitor_as)
        case steps.Reset(name=name):
            return [("SENTINEL", "RESET", name)]
        case steps.SetPriority(priority=priority):
            return [("CONFIG", "SET", "replica-priority", priority)]
        case steps.AskServers(every_ms=every_ms):
            return [observe.ask_servers_every(every_ms)]
        case steps.Follow(name=name):
            return [("SENTINEL", "FAILOVER", name)]
        case steps.Switchover() | steps.Coordinate():
            raise AssertionError("a handover goes on between servers and a Sentinel, and is no command to one")


def _monitor(step: steps.Monitor, monitor_as: Credentials) -> list[Command]:
    """A Sentinel that was told only the first of these is told the rest by the next plan."""
    return [
        ("SENTINEL", "MONITOR", step.name, step.address.host, step.address.port, step.quorum),
        *_sign_in(step.name, monitor_as),
        ("SENTINEL", "SET", step.name, *_flat(observe.set_parameters(step.parameters))),
    ]


def _sign_in(name: str, monitor_as: Credentials) -> list[Command]:
    """One command, so that no Sentinel signs in as the new user with the old password. Servers never log it."""
    if monitor_as.password is None:
        return []
    user: Command = ("auth-user", monitor_as.user or "")
    return [("SENTINEL", "SET", name, *user, "auth-pass", monitor_as.password)]


def _flat(options: Mapping[str, int]) -> Command:
    return tuple(part for pair in options.items() for part in pair)


def _in_our_words(reply: errors.ValkeyctlError) -> errors.ValkeyctlError:
    """A name may take DNS a while: who can't be found yet isn't a refusal, which would count."""
    if "Invalid IP address or hostname" not in reply.what:
        return reply
    return errors.ConnectFailed(
        "it doesn't find the primary's name",
        where=reply.where,
        remedy="See that DNS has the name, and that the Sentinel is started with `sentinel resolve-hostnames yes`.",
    )


def _took_effect(step: Action, command: Command, reply: errors.ValkeyctlError) -> bool:
    if isinstance(step, steps.Remonitor):
        return command[1] == "REMOVE" and "No such master" in reply.what
    return any(text in reply.what for text in _TOOK_EFFECT.get(type(step), ()))


# ----------------------------------------------------------------------------------------------------------------------
# Have a set of Sentinels monitor one primary as declared: look, plan, take the steps, look again.

NOBODY = Credentials()


class SentinelWork:
    """What the loop is about: the Sentinels and the servers of one monitored name, over connections that stay open."""

    def __init__(
        self,
        spec: SentinelSpec,
        sentinels: Directory,
        servers: Directory,
        links: tuple[ConnectionPool, ConnectionPool],
        monitor_as: Credentials = NOBODY,
    ) -> None:
        """`links` lead to the Sentinels and to the servers; with `monitor_as` the former sign in at the latter."""
        self.spec = spec
        to_sentinels, to_servers = links
        self._hands = StepExecutor(to_sentinels, to_servers, monitor_as)
        self._sentinels = MemberTracker[SentinelView](sentinels, lambda at: sentinels_over(to_sentinels, spec, at))
        self._servers = MemberTracker[ServerView](servers, lambda at: servers_over(to_servers, spec, at))

    @property
    def name(self) -> str:
        """The monitored name."""
        return self.spec.name

    def look(self) -> SentinelsView:
        """One observation of all Sentinels and all servers."""
        return SentinelsView(self._sentinels.look(), self._servers.look())

    def decide(self, view: SentinelsView) -> Plan[Action]:
        """What to do next. Done only when each Sentinel could promote any replica."""
        what = plan(self.spec, view)
        waits = tuple(await_reach(SentinelState(self.spec, view))) if isinstance(what, Done) else ()
        return Round((), waits) if waits else what

    def carry_out(self, todo: Sequence[Action]) -> Mapping[Action, errors.ValkeyctlError]:
        """Take steps; those that failed, and why."""
        return self._hands.carry_out(todo, self._sentinels.endpoints, self._servers.endpoints)

    def summarize(self, view: SentinelsView) -> str:
        """Who answers."""
        return f"{len(view.sentinels)} of {len(view.outcomes)} Sentinels answer"


@contextmanager
def working(
    spec: SentinelSpec,
    sentinels: Directory,
    servers: Directory,
    sentinel_dialer: Dialer,
    server_dialer: Dialer,
    *,
    monitor_as: Credentials = NOBODY,
    timeout_s: float = TIMEOUT_S,
    max_parallel: int = MAX_PARALLEL,
) -> Generator[SentinelWork]:
    """The work of a converge, with its connections, which are closed at the end."""
    with (
        ConnectionPool(sentinel_dialer, timeout_s=timeout_s, max_parallel=max_parallel) as to_sentinels,
        ConnectionPool(server_dialer, timeout_s=timeout_s, max_parallel=max_parallel) as to_servers,
    ):
        yield SentinelWork(spec, sentinels, servers, (to_sentinels, to_servers), monitor_as)


def converge(
    spec: SentinelSpec,
    sentinels: Directory,
    servers: Directory,
    sentinel_dialer: Dialer,
    server_dialer: Dialer,
    *,
    deadline_s: float,
    progress: Callable[[Progress], None],
    may_go_on: Callable[[], None],
    monitor_as: Credentials = NOBODY,
    timeout_s: float = TIMEOUT_S,
    max_parallel: int = MAX_PARALLEL,
) -> SentinelsView:
    """Bring the Sentinels into the declared state; returns the observation that shows it.

    `sentinels` (by `model.sentinel`) and `servers` are the Pods that exist now, each kind with a dialer of its own;
    with `monitor_as` the Sentinels sign in at the servers. Idempotent and resumable, and writes nothing when all is
    right already. What it raises, and when the callbacks are called, is as `loop.run` says.
    """
    with working(
        spec,
        sentinels,
        servers,
        sentinel_dialer,
        server_dialer,
        monitor_as=monitor_as,
        timeout_s=timeout_s,
        max_parallel=max_parallel,
    ) as work:
        return reconcile.run(work, deadline_s=deadline_s, progress=progress, may_go_on=may_go_on)
