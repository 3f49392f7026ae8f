"""Synchronization of the local server's ACL with the spec's users and their Secrets, and the repair of ACL drift.

The ACL file is the desired state of all users, including the system users. `ACL LOAD` replaces the server's whole ACL
atomically, and closes only the connections of users that no longer exist or have lost a subscribed channel.
"""

import threading
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from valkeyctl.agent import counters
from valkeyctl.agent.config import acl
from valkeyctl.agent.config.render import RenderError
from valkeyctl.agent.config.users import SOURCE, AppliedUsers, parse_users
from valkeyctl.agent.config.watches import Watches
from valkeyctl.agent.files import read_shared
from valkeyctl.agent.local_member import LocalMember, PodEvents
from valkeyctl.agent.server.client import string_reply
from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.auth.users import UserSpec, dry_run_commands, password_hashes
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, Reply, ServerConnection
from valkeyctl.dataplane.model import one_line
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import DRIFT_REASON, REFUSED_REASON, SECRET_MISSING_REASON

_LIST = ("ACL", "LIST")


@dataclass(frozen=True)
class _Loaded:
    """An ACL file, and the server's users right after it was loaded.

    The server rewrites rules into its own form, so its users can only be compared with an earlier `ACL LIST`.
    """

    text: str = field(repr=False)
    users: Mapping[str, str] = field(repr=False)


class UserSync:
    """The part of `ConfigSync` that keeps the server's ACL equal to the desired one. Not thread-safe.

    Attributes:
        desired: The `USERS` key of the ConfigMap, or None until it has been received.
        locked: Whether a restore locks clients out, or None until the desired-state ConfigMap has the key.
        is_on_hold: Whether manual changes stay until the desired ACL changes.
    """

    def __init__(self, local: LocalMember, events: PodEvents, changed: threading.Event) -> None:
        """Create the part. `changed` is set, from any thread, when the Secret of a user changes."""
        self._environment = local.environment
        self._log = local.log
        self._events = events
        self._applied = AppliedUsers(local.environment)
        self._secrets = Watches(local, "secrets", changed)
        self.desired: str | None = None
        self.locked: bool | None = None
        self.is_on_hold = False
        self._tried: str | None = None
        self._stored_locked: bool | None = None
        self._loaded: _Loaded | None = None
        self._load_error = ""
        self._checks_without_password: dict[str, int] = {}

    def stop(self) -> None:
        """Stop watching the Secrets."""
        self._secrets.stop()

    def on_server_start(self) -> None:
        """Make the next `sync` load the ACL despite a hold. The server may have started with the one for an AOF."""
        if self.is_on_hold and self._loaded is not None:
            self._loaded = replace(self._loaded, users={})

    def sync(self, link: ServerConnection, api: Api | None, *, periodic: bool) -> None:
        """Apply changed users and passwords, and revert manual changes to the ACL. Idempotent.

        `periodic` marks the calls at the interval of the drift check. Raises RenderError, MalformedReplyError or
        OSError; the next call resumes the work.
        """
        try:
            self._store_lockout()
            self._store_specs(link)
            users = self._applied.specs
            if api is not None:
                self._secrets.watch(api, {user.secret for user in users if user.secret})
            self._store_hashes(users)
            self._load(link)
        except ValueError as error:
            raise RenderError(str(error)) from error
        if periodic:
            self._warn_of_missing_passwords(users)

    def _store_lockout(self) -> None:
        if (locked := self.locked) is not None and locked != self._stored_locked:
            if locked != self._applied.is_locked:
                self._log.info(SOURCE, "locking clients out for a restore" if locked else "admitting clients")
            self._applied.write_locked(locked=locked)
            self._stored_locked = locked

    def _store_specs(self, link: ServerConnection) -> None:
        """Store the desired users if the server accepts the rules of all of them."""
        text = self.desired
        if text is None or text == self._tried:
            return
        try:
            users = parse_users(text)
        except ValueError as error:
            problem = f"the users in the ConfigMap are invalid: {error}"
        else:
            applied = self._applied.specs
            problem = next(filter(None, (_rejection(link, user) for user in users if user not in applied)), "")
            if not problem:
                self._applied.write_specs(users)
        if problem:
            self._events.warn(REFUSED_REASON, f"kept the previous users: {problem}")
        self._tried = text

    def _store_hashes(self, users: tuple[UserSpec, ...]) -> None:
        """Store the hashes from the Secrets. A user keeps its passwords while its Secret has none of its keys."""
        stored = self._applied.hashes
        current = {user.name: self._secret_hashes(user) or stored.get(user.name, ()) for user in users if user.secret}
        hashes = {name: digests for name, digests in current.items() if digests}
        if hashes != stored:
            self._applied.write_hashes(hashes)

    def _secret_hashes(self, user: UserSpec) -> tuple[str, ...]:
        return password_hashes(user, decode_data(self._secrets.objects.get(user.secret or "")))

    def _warn_of_missing_passwords(self, users: tuple[UserSpec, ...]) -> None:
        """Warn once about each Secret without a password, at the second check: its watch may have just started."""
        missing = [user for user in users if user.secret and not self._secret_hashes(user)]
        checks = {user.name: self._checks_without_password.get(user.name, 0) + 1 for user in missing}
        self._checks_without_password = checks
        for user in missing:
            if checks[user.name] == 2:
                effect = "keeps its passwords" if user.name in self._applied.hashes else "cannot authenticate"
                cause = f"cannot read {' or '.join(user.keys)} from Secret {user.secret}"
                self._events.warn(SECRET_MISSING_REASON, f"user {user.name} {effect}: {cause}")

    def _may_keep(self, loaded: _Loaded, link: ServerConnection) -> bool:
        """Return whether the server's users are those that were loaded, or a hold protects the changes to them."""
        return bool(self.is_on_hold and loaded.users) or loaded.users == _by_name(link.execute(_LIST)[0])

    def _load(self, link: ServerConnection) -> None:
        """Run `ACL LOAD` if the desired ACL or the server's has changed since the last one."""
        env = self._environment
        loaded = self._loaded
        if loaded and loaded.text == acl.render_acl_file(env) and self._may_keep(loaded, link):
            return
        previous_text = loaded.text if loaded else read_shared(env.run / acl.ACL_FILE).decode(errors="replace")
        # Write the file even if the desired ACL is unchanged, because `ACL SAVE` may have overwritten it.
        text = acl.write_acl_file(env)
        listed_before, reply, listed_after = link.execute(_LIST, ("ACL", "LOAD"), _LIST)
        if isinstance(reply, RawErrorReply):
            if reply.text != self._load_error:
                self._events.warn(REFUSED_REASON, f"ACL LOAD failed: {reply.text}")
            self._load_error = reply.text
            return
        before = _by_name(listed_before)
        after = _by_name(listed_after)
        # After an `ACL SAVE` between the write and the load, the server has kept its users, so the next call repeats.
        is_intact = read_shared(env.run / acl.ACL_FILE) == text.encode()
        self._loaded = _Loaded(text, after if is_intact else {})
        self._load_error = ""
        if before == after:
            return
        # Disabling a user only prevents new authentications.
        for name in before.keys() & after.keys():
            if _is_enabled(before[name]) and not _is_enabled(after[name]):
                link.execute(("CLIENT", "KILL", "USER", name))
        # One load can both apply a planned change and revert a manual one.
        changed = _changed_users(before, after)
        planned = changed & _changed_users(
            _rules_by_user(previous_text.splitlines()), _rules_by_user(text.splitlines())
        )
        if planned:
            self._log.info(SOURCE, f"applied the ACL: {_describe(planned, before, after)}")
        if drifted := changed - planned:
            counters.ACL_DRIFT_REVERTED.inc()
            self._events.warn(DRIFT_REASON, f"reverted a manual change to the ACL: {_describe(drifted, before, after)}")


def _rejection(link: ServerConnection, user: UserSpec) -> str:
    """Return the server's objection to the user's rules, or ""."""
    errors = (reply.text for reply in link.execute(*dry_run_commands(user)) if isinstance(reply, RawErrorReply))
    return next((f"the server rejected the rules of user {user.name}: {text}" for text in errors), "")


def _by_name(acl_list: Reply) -> dict[str, str]:
    """Return the rules in a reply to `ACL LIST` by user name. They contain hashes. Raises MalformedReplyError."""
    if not isinstance(acl_list, list):
        raise MalformedReplyError(f"ACL LIST returned {acl_list!r}")
    return _rules_by_user(string_reply(line).decode(errors="replace") for line in acl_list)


def _rules_by_user(lines: Iterable[str]) -> dict[str, str]:
    """Parse lines of the form `user <name> <rules>`, and skip any others, such as the roles of Valkey 9.2."""
    fields = (line.split(" ", 2) for line in lines)
    return {words[1]: words[2] for words in fields if len(words) == 3 and words[0] == "user"}


def _changed_users(before: Mapping[str, str], after: Mapping[str, str]) -> set[str]:
    return {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}


def _is_enabled(rules: str) -> bool:
    return rules.startswith("on ")


def _describe(users: Iterable[str], before: Mapping[str, str], after: Mapping[str, str]) -> str:
    """Return what `ACL LOAD` did to each of these users, by name only."""
    changes: list[str] = []
    for name in sorted(users):
        if name not in after:
            changes.append(f"removed user {name}")
        elif name in before:
            changes.append(f"updated user {name}")
        else:
            changes.append(f"created user {name}")
    return one_line(", ".join(changes))
