"""The interface through which the rest of the agent learns which member of a replication group is the primary.

There are three modes: `manual` (the `replica` topology without automatic failover), `lease` (`replica` with automatic
failover) and `sentinel` (the `failover` topology).
"""

# ruff: noqa: B027 - the empty methods are optional for a mode

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.agent import http
from valkeyctl.agent.failover.switchover import GroupSwitchover, SwitchoverRequest
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import PING_S, MemberStatus, PeerStatuses
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.threads import Threads
from valkeyctl.agent.timeouts import DelayStart
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Address, Member


@dataclass(frozen=True)
class StartAs:
    """Permission to start the server, and its initial role.

    Attributes:
        reason: The reason, for the log.
        replica_of: The member to replicate from. If it is None and `writable` is false, the server starts as a replica
            without a primary: it rejects writes, keeps its data, and serves no full sync.
        writable: Whether the server starts as the primary. Combining this with `replica_of` raises ValueError.
        warning: Whether starting may lose newer data.
    """

    reason: str
    replica_of: Member | None = None
    writable: bool = False
    warning: bool = False

    def __post_init__(self) -> None:
        if self.writable and self.replica_of is not None:
            raise ValueError("a server cannot start both writable and as a replica")

    def __str__(self) -> str:
        """Return a log message."""
        replica = f"a replica of {self.replica_of}" if self.replica_of else "a replica without a primary"
        role = "the primary" if self.writable else replica
        return f"starting the server as {role}: {self.reason}"


def link_silence_s(state: ServerState, *, overdue_s: int = PING_S + 1) -> float:
    """Return the seconds for which the replication link has been idle, or 0 if that is at most `overdue_s`."""
    return state.link_idle_s if state.link_idle_s > overdue_s else 0.0


class FailoverMode(ABC):
    """A way of determining the primary of a replication group. All methods may be called from any thread.

    The default methods suit the manual mode, which keeps no record of the primary.

    Attributes:
        changes_roles: Whether only this mode, and never a reconcile, may promote, demote or switch over a member.
        is_automatic: Whether this mode records the primary and replaces a failed one. Otherwise, nothing stops an
            unreachable primary from accepting writes.
        problems: The problems that this mode has found and that need a reconcile.
    """

    changes_roles = False
    is_automatic = True
    problems: tuple[str, ...] = ()

    def __init__(self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup) -> None:
        self._local = local
        self._reporter = reporter
        self._group = group

    @property
    def primary(self) -> Member | None:
        """Return the primary according to the latest known decision, or None if that is uncertain.

        If this is the local member and its server is a primary, the agent routes clients to it immediately.
        """
        return None

    def confirm_primary(self, since: float) -> bool:  # noqa: ARG002 - a mode without decisions confirms none
        """Return whether the local server is the primary, according to information that is newer than `since`.

        The routing loop calls this before it moves `-rw`, because the cached `primary` may predate a failover.
        `since` is a `time.monotonic` value. May block on requests for up to two seconds.
        """
        return False

    @abstractmethod
    def start_as(self, me: MemberStatus, peers: PeerStatuses, waited_s: float) -> StartAs | DelayStart:
        """Decide whether the stopped local server may start, and in which role.

        `waited_s` is the number of seconds since the start was requested. The server starts writable only if no other
        server can be writable and no member has newer data.
        """

    def connect_to_replica(self, address: Address) -> ServerConnection:
        """Connect to a replica that the local server lists. Raises OSError if that fails or it is not a member."""
        member = self._group.desired.member_at(address.host)
        if member is None:
            raise ConnectionError(f"{address} is not a member")
        return self._group.connect_to_current(member)

    def switch_over(self, request: SwitchoverRequest) -> str:
        """Switch over if the local server is the primary, and return the result as a log message. Never raises."""
        return GroupSwitchover(self._local, self._group).switch_over(request)

    def prepare_shutdown(self) -> None:
        """Prepare the local server to stop without a switchover. Never raises.

        The server does not respond while it saves its data, and fencing must not kill it during that time.
        """

    @property
    def is_authoritative(self) -> bool:
        """Return whether this mode currently selects the primary, rather than a reconcile."""
        return self.is_automatic

    def refresh_primary(self) -> Member | None:
        """Return an up-to-date `primary`. A mode whose cached value can miss a failover sends a new query first."""
        return self.primary

    def possible_primaries(self) -> Sequence[Member]:
        """Return the members that may be the primary now, in place of the local server."""
        primary = self.refresh_primary()
        return [] if primary is None else [primary]

    def primary_silence_s(self, state: ServerState) -> float:
        """Return for how many seconds the local replica's primary has been silent. See `promotions.Silence`."""
        return link_silence_s(state)

    def failover_problem(self) -> str:
        """Return why a failover would not work now, or "". Only the Sentinel mode has such a check. Never raises."""
        return ""

    def on_poll(self, state: ServerState) -> None:
        """Handle a poll of the local server."""

    def on_exit(self) -> None:
        """Handle the exit of the local server. Never raises.

        The server cannot restart until this returns, so it must return within seconds.
        """

    def before_agent_exit(self) -> None:
        """Do the last work after SIGTERM, while the agent's threads still run. Idempotent; returns within seconds.

        This matters in a force-deleted Pod. Its preStop hook gets only a second, which is often too short for a
        switchover. The agent and the server then receive SIGTERM together.
        """

    def routes(self) -> Mapping[str, http.Route]:
        """Return the HTTP routes of this mode, by path."""
        return {}

    def start(self, threads: Threads) -> None:
        """Start the threads of this mode."""
