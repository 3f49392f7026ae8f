"""The time limits of the startup and takeover rules, and the decision to wait for one (ADR 12)."""

from dataclasses import dataclass

from valkeyctl.agent.member_status import MemberStatus, ProcessState


@dataclass(frozen=True)
class Timeouts:
    """Timeouts of the startup and takeover rules, in seconds. Every wait is bounded.

    Attributes:
        absent_s: Wait for a member whose agent does not answer. It is longer than a native election, so that the
            cluster can still promote a replica whose agent is down.
        stuck_s: Wait for a member whose server is down and that has newer data, or knows of a node that does.
        alive_s: Wait for such a member whose server is serving and is about to be promoted.
        loading_s: Wait for such a member whose server is loading, which takes longer the more data there is. It is
            shorter than the startup probe allows, because a restart by the kubelet would reset every wait.
        with_aof_s: Replaces `absent_s` for a primary that has its AOF and was not failed over. Others have little more.
        without_aof_s: Replaces `absent_s` for a primary without an AOF, whose replica may have the only copy.
        silent_s: Replaces `absent_s` for an in-sync replica that is about to take over.
        force_s: Time after which a forced election counts as failed.
        retry_s: Time after which a failed election is retried.
        membership_s: Wait for running nodes to confirm that this node has not been removed from the cluster.
        disk_s: Wait for an unreadable data directory.
    """

    absent_s: float = 15.0
    stuck_s: float = 60.0
    alive_s: float = 600.0
    loading_s: float = 3000.0
    with_aof_s: float = 3.0
    without_aof_s: float = 600.0
    silent_s: float = 1.0
    force_s: float = 2.0
    retry_s: float = 10.0
    membership_s: float = 5.0
    disk_s: float = 5.0

    @classmethod
    def for_node_timeout(cls, node_timeout_s: float) -> Timeouts:
        """Return the timeouts for servers whose `cluster-node-timeout` is `node_timeout_s` seconds."""
        return cls(absent_s=max(cls.absent_s, 2 * node_timeout_s + 5.0))

    def wait_s(self, status: MemberStatus) -> float:
        """Return the seconds to wait for a member that has newer data or knows of a node that does."""
        waits_s = {ProcessState.DOWN: self.stuck_s, ProcessState.LOADING: self.loading_s, ProcessState.UP: self.alive_s}
        return waits_s[status.server]


DEFAULT_TIMEOUTS = Timeouts()


@dataclass(frozen=True)
class DelayStart:
    """A decision not to start the server yet. The wait ends at the latest when `waited_s` reaches `until_s`."""

    reason: str
    until_s: float

    def __str__(self) -> str:
        """Return a log message."""
        return f"delaying server start for up to {self.until_s:g}s: {self.reason}"
