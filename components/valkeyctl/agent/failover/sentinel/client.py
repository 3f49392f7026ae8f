"""Queries to the Sentinels: their addresses, the primary that they report, and stuck failovers."""

import contextlib
import queue
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import cached_property

from valkeyctl.agent.log import Log
from valkeyctl.agent.peers.dns import DnsCache
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.auth.acl import (
    COPIES_PREFIX,
    DEFAULT,
    RULES_ON_SENTINELS,
    SENTINEL,
    copied_hashes,
    listed_hashes,
    password_hash,
)
from valkeyctl.dataplane.auth.system_secret import SystemSecret
from valkeyctl.dataplane.connection.wire import (
    Command,
    MalformedReplyError,
    RawErrorReply,
    ServerConnection,
    TlsHandshake,
)
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.sentinel.model import Monitored, SentinelReply, majority
from valkeyctl.dataplane.sentinel.parse import UNKNOWN_NAME_ERROR, reply_commands, sentinel_reply


@dataclass(frozen=True)
class SentinelAddresses:
    """The means to reach a Sentinel by its host name.

    Attributes:
        secure: A function that returns the TLS setup for a host, or None for plaintext.
        dns: The cache of IP addresses.
    """

    secure: Callable[[str], TlsHandshake | None] = lambda _: None
    dns: DnsCache = field(default_factory=DnsCache)


QUERY_TIMEOUT_S = 1.0
"""Timeout of a request to one Sentinel, in seconds."""


@dataclass(frozen=True)
class SentinelQuorum:
    """The `replies` of the Sentinels that answered, by address, and the number in the spec (`size`, 0 if unknown)."""

    replies: Mapping[Address, SentinelReply] = field(default_factory=dict[Address, SentinelReply], hash=False)
    size: int = 0

    @cached_property
    def monitoring(self) -> Mapping[Address, Monitored]:
        """Return each Sentinel's record of the primary. Sentinels that do not monitor this group are omitted."""
        return {at: reply.monitored for at, reply in self.replies.items() if reply.monitored is not None}

    @property
    def has_majority(self) -> bool:
        """Return whether a majority has replied and monitors this group. Fewer replies could miss an election."""
        size = self.size or 1 + max((view.other_sentinels for view in self.monitoring.values()), default=0)
        return len(self.monitoring) >= majority(size)

    @property
    def has_lost_state(self) -> bool:
        """Return whether a majority answered and none monitors the name, so that no failover is possible.

        This happens when all Sentinels have lost their state.
        """
        return not self.monitoring and 0 < majority(self.size) <= len(self.replies) and self.size > 0

    @property
    def epoch(self) -> int:
        """Return the highest config epoch."""
        return max((view.config_epoch for view in self.monitoring.values()), default=0)

    @property
    def certain_host(self) -> str | None:
        """Return the host of the primary in the newest configuration, or None if it is uncertain."""
        return self.primary.host if self.has_majority and self.primary is not None else None

    @cached_property
    def primary(self) -> Address | None:
        """Return the primary of the newest configuration; None if there is none or replies with that epoch disagree.

        The leader of a failover gets the new epoch first, and can still report the old primary with it if the promotion
        happened between two of its replies. Other Sentinels with that epoch therefore take precedence.
        """
        latest = [view for view in self.monitoring.values() if view.config_epoch == self.epoch]
        reported = {view.address for view in latest if not view.failing_over} or {view.address for view in latest}
        return reported.pop() if len(reported) == 1 else None

    @property
    def failing_over(self) -> bool:
        """Return whether any Sentinel is leading a failover."""
        return any(view.failing_over for view in self.monitoring.values())

    @property
    def selected_host(self) -> str | None:
        """Return the host of the replica that is being promoted.

        Returns None unless exactly one Sentinel leads a failover, and that Sentinel has the newest config epoch.
        """
        leaders = [at for at, view in self.monitoring.items() if view.failing_over]
        if len(leaders) != 1 or self.monitoring[leaders[0]].config_epoch != self.epoch:
            return None
        return next((replica.address.host for replica in self.replies[leaders[0]].replicas if replica.promoted), None)

    @property
    def selected_is_down(self) -> bool:
        """Return whether the leader of a failover flags the replica that it is promoting as down."""
        return any(replica.promoted and replica.down for reply in self.replies.values() for replica in reply.replicas)

    @property
    def silent_s(self) -> float:
        """Return the longest time, in seconds, for which a Sentinel has had no valid reply from the primary."""
        return max((view.ping_age_ms for view in self.monitoring.values()), default=0) / 1000

    @property
    def primary_down(self) -> bool:
        """Return whether any Sentinel flags the primary as down."""
        return any(view.down or view.objectively_down for view in self.monitoring.values())


def query_all(
    sentinels: Sequence[Address],
    name: str,
    passwords: Sequence[bytes],
    addresses: SentinelAddresses,
    *,
    size: int = 0,
    timeout_s: float = QUERY_TIMEOUT_S,
) -> SentinelQuorum:
    """Query all Sentinels in parallel about the monitored `name`. Never raises.

    Sentinels that fail or exceed `timeout_s` seconds are omitted. Any of `passwords` may be the valid one. `size` is
    the number of Sentinels in the spec, or 0 if unknown.
    """
    results: queue.SimpleQueue[tuple[Address, tuple[bytes, SentinelReply] | None]] = queue.SimpleQueue()

    def query(at: Address) -> None:
        reply = None
        with (
            contextlib.suppress(OSError, MalformedReplyError, ValueError, KeyError),
            connect(at, passwords, addresses, timeout_s) as link,
        ):
            reply = _query(link, name)
        results.put((at, reply))
        if reply is None and addresses.dns.cached(at.host):
            addresses.dns.refresh(at.host)

    for at in sentinels:
        # A DNS lookup can outlast the timeout, in which case its thread is abandoned.
        threading.Thread(target=query, args=(at,), name="sentinel-query", daemon=True).start()
    deadline = time.monotonic() + timeout_s
    replies = dict[bytes, tuple[Address, SentinelReply]]()
    for _ in sentinels:
        try:
            at, reply = results.get(timeout=max(0.0, deadline - time.monotonic()))
        except queue.Empty:
            break
        if reply is not None:
            # Key by ID, so that a Sentinel that now has another's cached address is counted once.
            replies[reply[0]] = at, reply[1]
    return SentinelQuorum(dict(sorted(replies.values(), key=lambda item: str(item[0]))), size)


def connect(
    at: Address, passwords: Sequence[bytes], addresses: SentinelAddresses, timeout_s: float = QUERY_TIMEOUT_S
) -> ServerConnection:
    """Connect to a Sentinel as `OPERATOR`. Raises MalformedReplyError or OSError (PermissionError if `AUTH` fails)."""
    where = (addresses.dns.cached(at.host) or addresses.dns.resolve(at.host), at.port)
    return connect_authenticated(*where, passwords, timeout_s, tls=addresses.secure(at.host))


def remove_expired_passwords(link: ServerConnection, secret: SystemSecret) -> bool:
    """Remove the expired passwords of `secret` from a Sentinel, and return True. Raises as `ServerConnection.execute`.

    Returns False and changes nothing if the Sentinel lacks the current password of `SENTINEL`, so that it is not locked
    out before `pulumi up` restarts it.
    """
    listed = listed_hashes(link.execute(("ACL", "LIST"))[0])
    if (SENTINEL, password_hash(secret.current(SENTINEL))) not in listed:
        return False
    for user in RULES_ON_SENTINELS:
        if (password := secret.expired(user)) and (user, password_hash(password)) in listed:
            link.execute(("ACL", "SETUSER", user, f"!{password_hash(password)}"))
    return True


def copy_passwords(link: ServerConnection, name: str, hashes: Collection[str]) -> None:
    """Make a Sentinel's `default` accept the password `hashes` of the instance `name`, instead of its earlier ones.

    The Sentinel's own passwords and those of other instances stay valid. Idempotent, also after an interruption. Raises
    as `ServerConnection.execute`.
    """
    listed = listed_hashes(link.execute(("ACL", "LIST"))[0])
    record = COPIES_PREFIX + name
    accepted, recorded = ({digest for user, digest in listed if user == each} for each in (DEFAULT, record))
    if not accepted:  # With `anonymousDiscovery`, `default` has no password, and must not get one.
        return
    wanted = set(hashes) - (accepted - copied_hashes(listed))
    outdated = recorded - wanted
    # The user `record` lists the hashes that this instance has copied to `default`. A hash enters that list first and
    # leaves it last, so that an interruption never leaves `default` with an untracked password.
    changes = (
        (record, "#", wanted - recorded),
        (DEFAULT, "#", wanted - accepted),
        (DEFAULT, "!", outdated - copied_hashes(listed, besides=record)),
        (record, "!", outdated),
    )
    for user, operator, digests in changes:
        for digest in digests:
            link.execute(("ACL", "SETUSER", user, operator + digest))


def _query(link: ServerConnection, name: str) -> tuple[bytes, SentinelReply] | None:
    """Return a Sentinel's ID and its view of `name`, or None if it refuses to report either."""
    own_id, primary, *listings = link.execute(*reply_commands(name))
    if not isinstance(own_id, bytes):
        return None
    if isinstance(primary, RawErrorReply):
        return (own_id, SentinelReply()) if UNKNOWN_NAME_ERROR in primary.text else None
    replicas, others = (entries if isinstance(entries, list) else [] for entries in listings)
    return own_id, sentinel_reply(primary, replicas, others)


STUCK_AFTER_S = 2.0
"""Seconds without any running server after which a failover is aborted.

A replica that was promoted just before it died would have been reported by then.
"""
ABORT_TIMEOUT_MS = 1500
"""The temporary `failover-timeout`. It is below `STUCK_AFTER_S`, so the stuck failover times out at once.

No new failover starts for twice this time, which is long enough to restore the setting.
"""
COMMAND_PAUSE_S = 0.3
"""Seconds for a Sentinel to act on a command. It checks its failover ten times a second."""
OVERDUE_S = 5.0
"""Seconds in `o_down` after which a failover is overdue. Sentinels that attempt one need at most two seconds."""

Connect = Callable[[Address], AbstractContextManager[ServerConnection]]
"""A function that connects to a Sentinel as `OPERATOR`. It raises OSError or MalformedReplyError."""


class StuckFailovers:
    """The commands that abort a stuck Sentinel failover or start an overdue one. Each method is for a single thread.

    Sentinels abort a failover only after `failoverTimeout`, and retry only after twice that time. The agent shortens
    both waits, which matters when all servers die at once:

    - A Sentinel may select a replica that has just died, and wait for it. The primary must not restart meanwhile.
    - A Sentinel may find no running replica and give up, just before the replicas return.

    The Sentinels still decide whether the primary is down and which replica to promote.
    """

    def __init__(self, connect: Connect, log: Log, now: Callable[[], float] = time.monotonic) -> None:
        """Store the dependencies. `now` returns a monotonic time in seconds."""
        self._connect = connect
        self._log = log
        self._now = now
        self._stuck_since: float | None = None
        self._overdue_since: float | None = None

    def abort_if_stuck(self, name: str, quorum: SentinelQuorum, timeout_ms: int, *, stuck: bool) -> None:
        """Abort the failover of `name` once `stuck` has been true for `STUCK_AFTER_S`.

        Briefly lowers `failover-timeout` and then restores it to `timeout_ms`. Call this after every query. Never
        raises.
        """
        self._stuck_since = (self._stuck_since or self._now()) if stuck else None
        if self._stuck_since is None or self._now() - self._stuck_since < STUCK_AFTER_S:
            return
        self._stuck_since = None
        for at in (at for at, view in quorum.monitoring.items() if view.failing_over):
            setting = ("SENTINEL", "SET", name, "failover-timeout")
            self._send(
                at,
                "aborting a stuck failover: the selected replica is down",
                (*setting, ABORT_TIMEOUT_MS),
                (*setting, timeout_ms),
            )

    def start_if_overdue(self, name: str, quorum: SentinelQuorum, allowed: Callable[[], bool]) -> None:
        """Run `SENTINEL FAILOVER` if the primary has been `o_down` for `OVERDUE_S` without a failover.

        A replica whose primary is down calls this after every query. `allowed` is checked immediately before the
        command, because the Sentinels' flag is not enough. The primary may have returned since their last `PING`, or
        may have newer data on its disk. Never raises.
        """
        agreed = [at for at, view in quorum.monitoring.items() if view.objectively_down]
        due = bool(agreed) and quorum.has_majority and not quorum.failing_over
        self._overdue_since = (self._overdue_since or self._now()) if due else None
        if self._overdue_since is None or self._now() - self._overdue_since < OVERDUE_S:
            return
        self._overdue_since = None
        if not allowed():
            return
        self._send(
            agreed[0],
            "requesting a failover: the primary is down, and no Sentinel has started one",
            ("SENTINEL", "FAILOVER", name),
        )

    def reset(self) -> None:
        """Reset the timer of `start_if_overdue`, because there is a primary again."""
        self._overdue_since = None

    def _send(self, at: Address, why: str, *commands: Command) -> None:
        """Send commands to one Sentinel, pausing between them so that it can act on each. Logs failures."""
        self._log.info("sentinels", f"{why} ({' '.join(map(str, commands[0]))} on {at})")
        try:
            with self._connect(at) as link:
                for number, command in enumerate(commands):
                    if number:
                        time.sleep(COMMAND_PAUSE_S)
                    reply = link.execute(command)[0]
                    if isinstance(reply, RawErrorReply):
                        self._log.warning("sentinels", f"Sentinel {at} rejected the command: {reply.text}")
        except (OSError, MalformedReplyError) as error:
            self._log.warning("sentinels", f"cannot send the command to Sentinel {at}: {error}")
