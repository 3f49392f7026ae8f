"""Rotation of the passwords of the local server's users, without locking anyone out (ADR 20).

First, the server accepts the new password in addition to the old one. Once all members do, this Pod authenticates with
the new one. It drops the old one after a grace period for applications, which see a changed Secret about a minute late.
The state is kept in `AppliedConfig`, so a restarted agent resumes the rotation. Every wait is bounded, because the old
password may have leaked.
"""

import time
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus

from valkeyctl.agent.config import render
from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import SERVER_USERS, AppliedConfig, Passwords
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.dataplane.auth.acl import DEFAULT, OPERATOR, listed_hashes, password_hash
from valkeyctl.dataplane.auth.system_secret import GRACE_S, SystemSecret
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.errors import ApiForbiddenError, KubeError

SOURCE = "passwords"
API_TIMEOUT_S = 1.0
CONFIRM_TIMEOUT_S = 1.0
CHECK_INTERVAL_S = 1.0
"""Seconds between checks of the members that do not accept the new password yet."""


@dataclass(frozen=True)
class RotationTimeouts:
    """The time limits of a password rotation, in seconds.

    Attributes:
        grace_s: How long the old password stays valid after all members accept the new one.
        switch_s: How long to wait for other members before using the new password anyway.
        deadline_s: How long after the change the old password is dropped in any case.
    """

    grace_s: float = GRACE_S
    switch_s: float = 30.0
    deadline_s: float = 600.0


def list_hashes(env: Environment, address: str) -> frozenset[tuple[str, str]]:
    """Return the users and password hashes of the server at `address`, or none if it is unreachable."""
    try:
        passwords = AppliedConfig(env.run).passwords(OPERATOR).accepted
        tls = tls_handshake(env)
        with connect_authenticated(address, env.client_port, passwords, CONFIRM_TIMEOUT_S, tls=tls) as link:
            return listed_hashes(link.execute(("ACL", "LIST"))[0])
    except OSError, MalformedReplyError:
        return frozenset()


class Rotation:
    """The password rotation of one user on one server. Not thread-safe."""

    def __init__(self, user: str, applied: Passwords, servers: PasswordSync, log: Log) -> None:
        """Resume from the passwords that were last `applied` to the server."""
        self._user = user
        self._servers = servers
        self._log = log
        self._timeouts = servers.timeouts
        self.applied = applied
        self._began_at = time.monotonic()
        self._agreed_at: float | None = None
        self._pending: Collection[str] = ()
        self._checked_at = float("-inf")

    @property
    def in_progress(self) -> bool:
        """Return whether a rotation is in progress."""
        return bool(self.applied.previous) or self.applied.outgoing != self.applied.current

    def change(self, password: bytes, staged: bytes = b"") -> None:
        """Start a rotation to `password`, and also accept `staged`. Does nothing if neither has changed."""
        applied = self.applied
        if (password, staged) == (applied.current, applied.staged):
            return
        # A formerly staged password stays valid: the update of the Secret that makes it current may arrive later.
        previous = tuple(old for old in applied.accepted if old not in (password, staged))
        if not self._apply(Passwords(password, previous, applied.outgoing, staged)):
            return
        if password != applied.current or previous != applied.previous:
            self._began_at = time.monotonic()
            self._agreed_at = None
            self._checked_at = float("-inf")
        if password != applied.current:
            self._report("password rotation started: the server accepts the new and the previous password")

    def advance(self) -> None:
        """Take the next step of the rotation if it is due. Call it about once a second while `in_progress`."""
        if not self.in_progress:
            return
        applied = self.applied
        now = time.monotonic()
        waited_s = now - self._began_at
        pending = self._pending_members(applied.current, now)
        if applied.outgoing != applied.current:
            if (not pending or waited_s >= self._timeouts.switch_s) and self._apply(
                replace(applied, outgoing=applied.current)
            ):
                self._report("password rotation: outgoing connections use the new password")
            return
        agreed_s = None if self._agreed_at is None else now - self._agreed_at
        if (agreed_s is not None and agreed_s >= self._timeouts.grace_s) or waited_s >= self._timeouts.deadline_s:
            unconfirmed = f"; {', '.join(pending)} never confirmed the new one" if pending else ""
            if self._apply(replace(applied, previous=())):
                self._report(f"password rotation finished: removed the previous password{unconfirmed}")

    def _pending_members(self, password: bytes, now: float) -> Collection[str]:
        """Return the members that do not accept the password yet. Stops checking once all have accepted it."""
        if self._agreed_at is None and now - self._checked_at >= CHECK_INTERVAL_S:
            self._pending = self._servers.members_without(self._user, password)
            self._checked_at = now
            if not self._pending:
                self._agreed_at = now
        return self._pending

    def _report(self, line: str) -> None:
        self._log.info(SOURCE, line, user=self._user)

    def _apply(self, passwords: Passwords) -> bool:
        if not self._servers.apply(self._user, passwords):
            return False
        self.applied = passwords
        return True


class PasswordSync:
    """The part of `ConfigSync` that applies the passwords in the Secrets to the local server. Not thread-safe."""

    def __init__(self, local: LocalMember, peers: Peers, timeouts: RotationTimeouts) -> None:
        self._local = local
        self._environment = local.environment
        self._peers = peers
        self.timeouts = timeouts
        self._applied = AppliedConfig(self._environment.run)
        self._rotations: dict[str, Rotation] = {}
        self._listed: dict[tuple[Member, str], frozenset[tuple[str, str]]] = {}  # By member and address.

    def sync(self, password: bytes, system: SystemSecret | None) -> None:
        """Start a rotation for each changed password, and advance those in progress. Call it about once a second.

        Args:
            password: The password of `default`, or b"" if its Secret has not been read.
            system: The system Secret, or None if it has not been read. A user that it lacks keeps its password.

        Raises:
            OSError, MalformedReplyError, render.RenderError: The server or its files could not be updated.
        """
        for user in SERVER_USERS:
            if user not in self._rotations:
                self._rotations[user] = Rotation(user, self._applied.passwords(user), self, self._local.log)
            rotation = self._rotations[user]
            received = password if user == DEFAULT else system and system.current(user)
            current = received or rotation.applied.current
            staged = rotation.applied.staged if system is None else system.overlap(user, current)
            rotation.change(current, staged)
        for rotation in self._rotations.values():
            rotation.advance()

    def revert_replication_auth(self, link: ServerConnection) -> list[str]:
        """Revert manual changes to `primaryuser` and `primaryauth`, and return the names of those that had changed."""
        changed: list[str] = []
        for name, value in self._applied.replication_auth.items():
            reply = link.execute(("CONFIG", "GET", name))[0]
            if isinstance(reply, list) and value not in reply:
                changed.append(name)
        if changed:
            link.execute(self._applied.replication_auth_command)
        return changed

    def apply(self, user: str, passwords: Passwords) -> bool:
        """Apply a user's passwords, and return whether the server accepted them. Otherwise roll the files back."""
        before = self._applied.passwords(user)
        with self._local.connect() as link:
            refusal = self._load(link, user, passwords)
            if refusal is None:
                return True
            self._load(link, user, before)
        self._local.log.warning(SOURCE, f"the server rejected a new password: {refusal.text}")
        return False

    def _load(self, link: ServerConnection, user: str, passwords: Passwords) -> RawErrorReply | None:
        self._applied.write_passwords(user, passwords)
        render.write(self._environment)
        replies = link.execute(("ACL", "LOAD"), self._applied.replication_auth_command)
        return next((reply for reply in replies if isinstance(reply, RawErrorReply)), None)

    def members_without(self, user: str, password: bytes) -> Collection[str]:
        """Return the members that do not accept the user's password. Those that did before are not queried again."""
        wanted = (user, password_hash(password))
        peers = self._peers.addresses().items()
        self._listed = {peer: self._listed.get(peer, frozenset()) for peer in peers}
        unconfirmed = [peer for peer, listed in self._listed.items() if wanted not in listed]
        with ThreadPoolExecutor(max_workers=8) as pool:
            replies = pool.map(partial(list_hashes, self._environment), (address for _, address in unconfirmed))
            self._listed |= zip(unconfirmed, replies, strict=True)
        return [
            str(member)
            for (member, _), listed in self._listed.items()
            if wanted not in listed and (listed or not self._is_removed(member))
        ]

    def _is_removed(self, member: Member) -> bool:
        """Return whether the member's Pod is gone, as after a scale-in. The agent still knows its last address.

        A Pod that is recreated starts with the new password, so it does not need the old one either.
        """
        try:
            return not self._environment.discovery(self._local.api().with_timeout(API_TIMEOUT_S), [member]).pods()
        except ApiForbiddenError as error:  # The agent's Role names only the Pods in the spec.
            return error.status == HTTPStatus.FORBIDDEN
        except KubeError:
            return False
