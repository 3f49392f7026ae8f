"""Rotation of the generated passwords of an instance or a Sentinel set, without a restart (ADR 20).

1. Stage: store the new passwords beside the current ones in the system Secret.
2. Wait until every ready server and Sentinel accepts them. Agents apply them to the servers, and this module to the
   Sentinels, which have no agent.
3. Promote: make them the current passwords, and set the time at which the previous ones expire.

A password is therefore valid everywhere before any client can read it. The Secret records the progress, so an
interrupted rotation resumes with the same passwords. Only ready Pods delay a rotation: the others serve no clients, and
read the Secret when they recover.
"""

import base64
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from valkeyctl.dataplane.auth.acl import (
    DEFAULT,
    INSTANCE_USERS,
    OPERATOR,
    SENTINEL,
    SENTINEL_SET_USERS,
    copied_hashes,
    listed_hashes,
    password_hash,
)
from valkeyctl.dataplane.auth.system_secret import (
    EXPIRES_KEY,
    GRACE_S,
    SystemSecret,
    decode_data,
    next_key,
    previous_key,
)
from valkeyctl.dataplane.connection.client import Client, Command, raise_errors
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import DeadlineExceededError, ValkeyctlError
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.sentinel import observe
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, annotation_of, path_of, terminating
from valkeyctl.kube.api.portforward import dialer_for
from valkeyctl.kube.labels import PASSWORD_KEY, ROTATED_ANNOTATION, USED_ROTATIONS_ANNOTATION, system_secret_name
from valkeyctl.kube.pods.discovery import SentinelDiscovery, is_ready
from valkeyctl.kube.records.tokens import is_used, with_used
from valkeyctl.kube.secrets import generate_password, operator_credentials, read_credentials
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.steps.auth.pods import list_hashes, refresh_mounts, servers_using

ACCEPT_TIMEOUT_S = 180.0
"""Seconds to wait for the Pods to accept new passwords. It covers the kubelet's periodic update of a mounted Secret."""

Problems = Mapping[str, str]
"""The reason why a Pod does not accept the new passwords yet, by Pod name."""


def is_rotation_due(secret: Object | None, token: str | None) -> bool:
    """Return whether the system Secret has never been rotated for `token`, or a rotation was interrupted."""
    if secret is None:
        return False
    return bool(token and not is_used(_used_tokens(secret), token)) or _is_staged(secret)


def _used_tokens(secret: Object) -> str:
    return with_used(annotation_of(secret, USED_ROTATIONS_ANNOTATION), annotation_of(secret, ROTATED_ANNOTATION))


@dataclass(frozen=True)
class PasswordRotation:
    """The rotation of the passwords of one instance or Sentinel set.

    Attributes:
        target: The name of the instance, or of the set's StatefulSet.
        sentinels: Whether `target` is a Sentinel set.
        client_secret: The name of the generated Secret of the `default` user, or None if the user provides it.
    """

    api: Api
    transport: str
    namespace: str
    target: str
    sentinels: bool
    client_secret: str | None
    engine: Engine
    timeout_s: float = ACCEPT_TIMEOUT_S
    sentinel_port: int = SENTINEL_PORT

    def rotate(self, token: str | None) -> None:
        """Rotate the passwords if `is_rotation_due`, and record `token`. Idempotent and resumable.

        Raises:
            DeadlineExceededError: A ready Pod did not accept the new passwords. The current ones remain in use.
            ReconcileInterruptedError: The Pulumi CLI has exited.
            KubeError: An API request failed.
        """
        secret = self.api.get(self._path(system_secret_name(self.target)))
        if not is_rotation_due(secret, token):
            return
        if not _is_staged(secret):
            secret = self._stage(secret)
        passwords = SystemSecret.from_object(secret)
        if self.sentinels:
            refresh_mounts(self.api, self._pods(), secret)
            self._wait(partial(self._on_sentinels, partial(_accept_staged, passwords)))
            self._wait(partial(self._servers_without, {SENTINEL: passwords.staged(SENTINEL)}))
            self._wait(partial(self._on_sentinels, partial(_use_staged, passwords)))
        else:
            # `default` may be disabled or have other passwords. Otherwise, the agents apply its password first.
            self._wait(partial(self._servers_without, {user: passwords.staged(user) for user in INSTANCE_USERS}))
        pods = self._pods()
        grace_s = GRACE_S if pods else 0
        refresh_mounts(self.api, pods, self._promote(secret, token, grace_s))
        users = ", ".join(user for user in self._users if passwords.staged(user))
        expiry = f"; the previous ones stay valid for {grace_s:.0f} s" if grace_s else ""
        self.engine.info(f"rotated the passwords of {users}{expiry}")

    def adopt_regenerated(self) -> None:
        """Wait until running servers accept the passwords that replace a deleted Secret or key. Raises like `rotate`.

        Sentinels cannot be reached without the lost password, so `SentinelMonitor` restarts them instead.
        """
        secret = self.api.get(self._path(system_secret_name(self.target)))
        refresh_mounts(self.api, self._pods(), secret)
        if not self.sentinels:
            passwords = SystemSecret.from_object(secret)
            self._wait(partial(self._servers_without, {user: passwords.current(user) for user in INSTANCE_USERS}))

    @property
    def _users(self) -> Sequence[str]:
        """The users with a generated password. The keys of any other `default` belong to `secret_switch`."""
        system_users = SENTINEL_SET_USERS if self.sentinels else INSTANCE_USERS
        return (DEFAULT, *system_users) if self.client_secret else system_users

    def _stage(self, secret: Object) -> Object:
        """Add new passwords, and a copy of those that they replace. Return the updated Secret."""
        current = decode_data(secret)
        if self.client_secret is not None:
            current[DEFAULT] = decode_data(self.api.get(self._path(self.client_secret)))[PASSWORD_KEY]
        data: dict[str, bytes | None] = {EXPIRES_KEY: None}
        if next_key(DEFAULT) not in current:
            data[previous_key(DEFAULT)] = None  # Without an expiry, it would become valid again.
        for user in self._users:
            data[previous_key(user)] = current.get(user)
            data[next_key(user)] = generate_password().encode() if user in current else None
        return self._update(secret, data)

    def _promote(self, secret: Object, token: str | None, grace_s: float) -> Object:
        """Put the staged passwords into use. The system Secret goes last, because it records the completion."""
        passwords = SystemSecret.from_object(secret)
        if self.client_secret is not None and (password := passwords.staged(DEFAULT)):
            self._update(self.api.get(self._path(self.client_secret)), {PASSWORD_KEY: password})
        data: dict[str, bytes | None] = {
            **{user: passwords.staged(user) for user in self._users if user != DEFAULT},
            **dict.fromkeys(map(next_key, self._users)),
            EXPIRES_KEY: str(int(time.time() + grace_s)).encode(),
        }
        annotations = {ROTATED_ANNOTATION: token, USED_ROTATIONS_ANNOTATION: _used_tokens(secret)} if token else {}
        return self._update(secret, data, annotations)

    def _update(
        self, secret: Object, data: Mapping[str, bytes | None], annotations: Mapping[str, str] | None = None
    ) -> Object:
        """Set the keys of `data`, or remove those with None. Raises ApiConflictError if the Secret has changed."""
        encoded = {key: None if value is None else base64.b64encode(value).decode() for key, value in data.items()}
        metadata = {"resourceVersion": secret["metadata"]["resourceVersion"], "annotations": dict(annotations or {})}
        return self.api.merge(self._path(secret["metadata"]["name"]), {"metadata": metadata, "data": encoded})

    def _path(self, secret: str) -> str:
        return path_of("v1", "secrets", self.namespace, secret)

    @property
    def _discovery(self) -> SentinelDiscovery:
        return SentinelDiscovery(self.api, self.namespace, self.target, self.sentinel_port)

    def _pods(self) -> list[Object]:
        sentinels = [pod for pod in self._discovery.pods() if not terminating(pod)] if self.sentinels else []
        return [*sentinels, *servers_using(self.api, self.namespace, self.target)]

    def _servers_without(self, passwords: Mapping[str, bytes]) -> Problems:
        """Return the ready servers that do not accept all of `passwords`, which are given by user."""
        wanted = {(user, password_hash(password)) for user, password in passwords.items()}
        ready = filter(is_ready, servers_using(self.api, self.namespace, self.target))
        return {
            pod: listed.message if isinstance(listed, ValkeyctlError) else "its agent has not applied them"
            for pod, listed in list_hashes(self.api, self.transport, ready).items()
            if isinstance(listed, ValkeyctlError) or not wanted <= listed
        }

    def _on_sentinels(self, action: Callable[[Client], None]) -> Problems:
        """Run `action` on all running Sentinels, and return the ready ones on which it failed."""
        discovery = self._discovery
        pods = discovery.pods()
        endpoints = discovery()
        if not pods:
            return {}
        credentials = read_credentials(self.api, self.namespace, operator_credentials(pods[0], self.target), "sentinel")
        dialer = dialer_for(self.transport, self.api, self.namespace, credentials)
        with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
            results = {endpoints[member].pod: result for member, result in pool.each(endpoints, action).items()}
        ready = {pod["metadata"]["name"] for pod in pods if is_ready(pod)}
        return {pod: error.message for pod, error in results.items() if error is not None and pod in ready}

    def _wait(self, attempt: Callable[[], Problems]) -> None:
        """Repeat `attempt` until it reports no problems."""
        problems: Problems = {}
        poll = Poll("the Pods to accept the new passwords", self.timeout_s, POLL_S, self.engine)
        for _ in poll:
            if not (problems := attempt()):
                return
            poll.description = f"{join_names(sorted(problems))} to accept the new passwords"
        raise DeadlineExceededError(
            f"{', '.join(sorted(problems))} did not accept the new passwords within {self.timeout_s:.0f} s",
            where=self.target,
            cause="; ".join(f"{pod}: {problem}" for pod, problem in sorted(problems.items())),
            remedy="Check the logs of these Pods, or delete the Pods. Then run `pulumi up` again; it resumes.",
        )


def _is_staged(secret: Object) -> bool:
    return bool(SystemSecret.from_object(secret).staged(OPERATOR))


def _accept_staged(passwords: SystemSecret, session: Client) -> None:
    """Make the Sentinel accept the staged passwords and the ones that they replace, and no older ones."""
    listed = listed_hashes(_execute(session, [("ACL", "LIST")])[0])
    commands: list[Command] = []
    # With `anonymousDiscovery`, the `default` user has no password, and must not get one.
    for user in filter(passwords.staged, sorted({user for user, _ in listed})):
        hashes = {*map(password_hash, passwords.accepted(user)), *(copied_hashes(listed) if user == DEFAULT else ())}
        commands.append(("ACL", "SETUSER", user, "resetpass", *(f"#{digest}" for digest in hashes)))
    _execute(session, commands)


def _use_staged(passwords: SystemSecret, session: Client) -> None:
    """Make the Sentinel authenticate to its peers and to all monitored servers with the staged password."""
    password = passwords.staged(SENTINEL)
    names = observe.parse_monitored_names(_execute(session, [observe.INFO_SENTINEL])[0])
    _execute(
        session,
        [
            ("SENTINEL", "CONFIG", "SET", "sentinel-pass", password),
            *(("SENTINEL", "SET", name, "auth-pass", password) for name in names),
        ],
    )


def _execute(session: Client, commands: Sequence[Command]) -> Sequence[object]:
    """Run the commands and return their replies. Raises the first error reply."""
    return raise_errors(session.execute(commands))
