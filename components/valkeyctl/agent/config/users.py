"""The stored state of the spec's ACL users in this Pod, from which the ACL file is rendered.

The ConfigMap lists the users, and their passwords come from Secrets through the API server. Mounting those Secrets
would replace the Pods whenever a user is added. Only hashes are stored, and only on the memory volume.
"""

import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import USERS, AppliedConfig, read_consistent, read_shared, replace_file
from valkeyctl.agent.log import Log
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.errors import KubeError, SecretMissingError
from valkeyctl.kube.labels import LOCKOUT_KEY
from valkeyctl.kube.records.serialization import decode, encode
from valkeyctl.kube.secrets import read_user_secret

Hashes = Mapping[str, tuple[str, ...]]
"""The password hashes of each user, by name."""

SOURCE = "users"
_HASHES_FILE = "users.hashes"
_HASH = re.compile(r"[0-9a-f]{64}")
API_TIMEOUT_S = 3.0
"""Seconds for one request, and for its retries, while a new Pod's server waits for the passwords."""


def parse_users(text: str | bytes) -> tuple[UserSpec, ...]:
    """Parse the `USERS` key of the ConfigMap. Raises ValueError, also for a value that would corrupt the ACL file."""
    users = decode(tuple[UserSpec, ...], json.loads(text))
    if len({user.name for user in users}) < len(users):
        raise ValueError("a user is listed twice")
    return users


@dataclass(frozen=True)
class AppliedUsers:
    """The users that the local server has accepted, and their password hashes. Reads raise OSError or ValueError."""

    environment: Environment

    @property
    def specs(self) -> tuple[UserSpec, ...]:
        """Return the stored users. A new Pod has those of the mounted ConfigMap."""
        stored = AppliedConfig(self.environment.run).kept / USERS
        mounted = self.environment.config / USERS
        if stored.exists():
            return parse_users(read_shared(stored))
        return parse_users(read_consistent((mounted,))[mounted]) if mounted.exists() else ()

    def write_specs(self, users: Sequence[UserSpec]) -> None:
        """Durably store users whose rules the server has accepted."""
        replace_file(AppliedConfig(self.environment.run).kept / USERS, json.dumps(encode(users)).encode(), durable=True)

    @property
    def hashes(self) -> Hashes:
        """Return the stored hashes. The server container can write their file, so anything else in it is dropped."""
        file = self.environment.run / _HASHES_FILE
        stored = decode(Hashes, json.loads(read_shared(file))) if file.exists() else {}
        return {name: tuple(filter(_HASH.fullmatch, hashes)) for name, hashes in stored.items()}

    def write_hashes(self, hashes: Hashes) -> None:
        """Store the hashes."""
        replace_file(self.environment.run / _HASHES_FILE, json.dumps(hashes).encode())

    @property
    def is_locked(self) -> bool:
        """Return whether a restore locks clients out. A new Pod has the value of the mounted ConfigMap (ADR 29)."""
        stored = AppliedConfig(self.environment.run).kept / LOCKOUT_KEY
        mounted = self.environment.desired_state_file.with_name(LOCKOUT_KEY)
        if stored.exists():
            return read_shared(stored) == b"true"
        return os.path.lexists(mounted) and read_consistent((mounted,))[mounted] == b"true"

    def write_locked(self, *, locked: bool) -> None:
        """Durably store the value from the API server, which overrides the mount from then on."""
        replace_file(AppliedConfig(self.environment.run).kept / LOCKOUT_KEY, json.dumps(locked).encode(), durable=True)


def initialize_users(environment: Environment, log: Log) -> None:
    """Store the users of a new Pod with their passwords, so that its server accepts them from the start. Idempotent.

    A user whose Secret cannot be read gets its password from `UserSync` later. That does not hold the server's start.
    """
    applied = AppliedUsers(environment)
    try:
        users = applied.specs
        hashes = applied.hashes
        if users:
            applied.write_specs(users)
        if missing := [user for user in users if user.secret and user.name not in hashes]:
            found = _read_hashes(environment.namespace, missing, log)
            applied.write_hashes({**hashes, **found})
    except (OSError, ValueError) as error:
        log.warning(SOURCE, f"cannot initialize the users: {error}")


def _read_hashes(namespace: str, users: Sequence[UserSpec], log: Log) -> Hashes:
    hashes: dict[str, tuple[str, ...]] = {}
    try:
        api = connect(None, None).with_timeout(API_TIMEOUT_S).with_retries(API_TIMEOUT_S)
        for user in users:
            try:
                hashes[user.name] = read_user_secret(api, namespace, user)
            except SecretMissingError as error:
                log.warning(SOURCE, error.problem)
    except KubeError as error:
        log.warning(SOURCE, f"starting the server without the passwords of some users: {error.problem}")
    return hashes
