"""The Sentinels of the local member's group: queries to them, and the passwords that they share with it."""

import threading
import time
from collections.abc import Collection
from contextlib import suppress

from valkeyctl.agent.config.acl import (
    applied_sentinel_hashes,
    desired_sentinel_hashes,
    desired_users,
    mounted_sentinel_hashes,
    record_sentinel_hashes,
    with_previous_passwords,
    write_acl_file,
)
from valkeyctl.agent.failover.sentinel import client as sentinel_client
from valkeyctl.agent.failover.sentinel.client import SentinelAddresses, SentinelQuorum
from valkeyctl.agent.failover.sentinel.rules import StartupState
from valkeyctl.agent.files import read_system_secret
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.acl import DEFAULT, OPERATOR
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.kube.records.desired_state import SentinelConfig

SENTINEL_USER_POLL_S = 2.0


class SentinelSet:
    """The Sentinels of the local member's replication group, and their last replies. Thread-safe.

    Attributes:
        quorum: The replies to the last query.
        queried_at: The monotonic time at which that query finished.
    """

    def __init__(self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup) -> None:
        self._env = local.environment
        self._reporter = reporter
        self._group = group
        self._desired = group.desired
        self._lock = threading.Lock()
        self._addresses = SentinelAddresses(lambda host: tls_handshake(local.environment, host), group.dns)
        self._mounted: tuple[bytes, ...] = ()
        self.quorum = SentinelQuorum()
        self.queried_at = float("-inf")
        self._query_started_at = float("-inf")

    def queried_since(self, since: float) -> SentinelQuorum:
        """Return the replies to a query that started after the monotonic time `since`. Queries only if needed."""
        with self._lock:
            quorum = self.quorum
            started_at = self._query_started_at
        return self.query() if started_at < since else quorum

    def query(self) -> SentinelQuorum:
        """Query the Sentinels now and cache their replies."""
        spec = self.spec
        addresses = self._env.sentinels if spec is None else spec.addresses
        size = 0 if spec is None else len(spec.addresses)
        passwords = self._passwords()
        began_at = time.monotonic()
        quorum = sentinel_client.query_all(addresses, self.name, passwords, self._addresses, size=size)
        with self._lock:
            self.quorum, self.queried_at, self._query_started_at = quorum, time.monotonic(), began_at
        return quorum

    def finish_rotation(self) -> bool:
        """Remove the expired passwords from the Sentinels, which have no agent to do so. Idempotent.

        Returns whether every Sentinel in the spec responded and has the mounted password of `SENTINEL`.
        """
        spec = self.spec
        if spec is None:
            return False
        try:
            secret = read_system_secret(self._env.sentinel_secret)
            for address in spec.addresses:
                with self.connect(address) as link:
                    if not sentinel_client.remove_expired_passwords(link, secret):
                        return False
        except OSError, MalformedReplyError:
            return False
        return True

    def copy_passwords(self, hashes: Collection[str]) -> None:
        """Make each Sentinel that responds accept these password hashes from clients. Idempotent."""
        spec = self.spec
        for address in () if spec is None else spec.addresses:
            with suppress(OSError, MalformedReplyError), self.connect(address) as link:
                sentinel_client.copy_passwords(link, self.name, hashes)

    def observe(self) -> StartupState:
        """Query the peers and then the Sentinels."""
        peers = self._group.peer_statuses()
        return self.startup_state(self._reporter.current_or_placeholder(), peers, 0.0, self.query())

    def startup_state(
        self, me: MemberStatus, peers: PeerStatuses, waited_s: float, quorum: SentinelQuorum
    ) -> StartupState:
        """Return the input of the startup rules."""
        desired = self._desired.current
        timing = {} if self.spec is None else {"down_after_s": self.spec.down_after_ms / 1000}
        return StartupState(
            me,
            peers,
            quorum,
            self.reported_primary(quorum),
            self._desired.members,
            formed=desired is not None and desired.formed,
            persistent=desired is not None and desired.persistent,
            waited_s=waited_s,
            selected=self._desired.member_at(quorum.selected_host),
            was_empty=self._desired.empty,
            **timing,
        )

    @property
    def spec(self) -> SentinelConfig | None:
        """Return the Sentinels in the desired state, or None until that is known."""
        desired = self._desired.current
        return None if desired is None else desired.replication.sentinel

    @property
    def name(self) -> str:
        """Return the name under which the Sentinels monitor the primary."""
        spec = self.spec
        return self._env.sentinel_name if spec is None else spec.name

    def _passwords(self) -> tuple[bytes, ...]:
        """Return the passwords to try, the mounted one first. A Sentinel keeps an older one until `pulumi up` runs."""
        with suppress(OSError):
            mounted = (self._env.sentinel_secret / OPERATOR).read_bytes()
            with self._lock:
                self._mounted = with_previous_passwords(mounted, self._mounted)
        return self._mounted

    def connect(self, at: Address) -> ServerConnection:
        """Connect to a Sentinel. Raises OSError or MalformedReplyError."""
        return sentinel_client.connect(at, self._passwords(), self._addresses)

    def reported_primary(self, quorum: SentinelQuorum) -> Member | None:
        """Return the member that is the primary of the newest configuration in `quorum`, if any."""
        return None if quorum.primary is None else self._desired.member_at(quorum.primary.host)


class SentinelUserSync:
    """The loop that keeps two passwords in sync between the local server and the Sentinels.

    The server must accept the password with which the Sentinels monitor it. The Sentinels must accept the password of
    the server's `default` user, so that applications need only one password.
    """

    def __init__(self, local: LocalMember, sentinels: SentinelSet) -> None:
        self._local = local
        self._environment = local.environment
        self._log = local.log
        self._sentinels = sentinels

    def run(self, worker: Worker) -> None:
        """Call `sync` and `copy_default_passwords` periodically until the agent stops."""
        while worker.keep_running(SENTINEL_USER_POLL_S):
            with suppress(OSError):  # A transient volume error is retried on the next pass.
                self.sync()
            with suppress(OSError, ValueError):
                self.copy_default_passwords()

    def copy_default_passwords(self) -> None:
        """On a primary, copy the passwords of `default` to the Sentinels. Raises OSError or ValueError.

        It has to be repeated, because a Sentinel starts without the copies (ADR 20).
        """
        if self._local.monitor.state.is_primary:
            user = desired_users(self._environment)[DEFAULT]
            self._sentinels.copy_passwords(user.hashes if user.enabled else ())

    def sync(self) -> None:
        """Add a changed password to the accepted ones, and drop the old ones once no Sentinel needs them.

        Raises OSError.
        """
        applied = applied_sentinel_hashes(self._environment)
        desired = desired_sentinel_hashes(self._environment)
        mounted = mounted_sentinel_hashes(self._environment)
        if desired != applied:
            if self._reload_acl():
                record_sentinel_hashes(self._environment, desired)
                if set(desired) - set(applied):
                    self._log.info(
                        "sentinels",
                        "added the new Sentinel password; the previous ones stay valid until all Sentinels use it",
                    )
        elif 0 < len(mounted) < len(applied) and self._sentinels.finish_rotation():
            # Record first, because the ACL file is rendered from the recorded hashes.
            record_sentinel_hashes(self._environment, mounted)
            if self._reload_acl():
                self._log.info("sentinels", "removed the previous Sentinel passwords: all Sentinels use the new one")
            else:
                record_sentinel_hashes(self._environment, applied)

    def _reload_acl(self) -> bool:
        """Render the ACL file, run `ACL LOAD`, and return whether both succeeded."""
        try:
            with self._local.connect() as link:
                write_acl_file(self._environment)
                reply = link.execute(("ACL", "LOAD"))[0]
        except OSError, MalformedReplyError, ValueError:
            return False  # A server that is down gets the current passwords when it starts.
        if isinstance(reply, RawErrorReply):
            self._log.warning("sentinels", f"ACL LOAD failed: {reply.text}")
            return False
        return True
