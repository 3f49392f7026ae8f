"""The layout of a system Secret, which `pulumi up` writes and the agents and `sentinel.sh` read (ADR 20).

Each system user's password is stored under the user's name. A rotation adds further keys, also for the `default` user,
whose current password is in another Secret:

    <user>.next        A new password that is accepted but not in use yet.
    <user>.previous    The password that `<user>.next` replaces or has replaced.
    previous-expires   The Unix time at which the previous passwords expire. Absent until they have been replaced.
"""

import base64
import binascii
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Self

EXPIRES_KEY = "previous-expires"
HASH_SEED_KEY = "hash-seed"
"""The key of the seed that an instance's servers share. It is not rotated, because a server reads it only at start."""
GRACE_S = 120.0
"""Seconds for which a replaced password stays valid. The kubelet updates a mounted Secret within about a minute."""


def next_key(user: str) -> str:
    """Return the key of the user's staged password."""
    return f"{user}.next"


def previous_key(user: str) -> str:
    """Return the key of the user's previous password."""
    return f"{user}.previous"


@dataclass(frozen=True)
class SystemSecret:
    """The decoded data of a system Secret. Each method returns b"" for a password that the Secret does not have."""

    data: Mapping[str, bytes] = field(repr=False)

    @classmethod
    def from_object(cls, secret: Mapping[str, Any] | None) -> Self:
        """Decode a Secret from the API server. A missing Secret has no passwords."""
        return cls(decode_data(secret))

    def current(self, user: str) -> bytes:
        """Return the password that is in use."""
        return self.data.get(user, b"")

    def staged(self, user: str) -> bytes:
        """Return the password that a rotation is about to put into use."""
        return self.data.get(next_key(user), b"")

    def overlap(self, user: str, current: bytes) -> bytes:
        """Return the password that a server with the password `current` also accepts, for as long as one is staged."""
        staged = self.staged(user)
        if staged and staged == current:
            return self.data.get(previous_key(user), b"")
        return staged

    def previous(self, user: str) -> bytes:
        """Return the previous password while it is valid."""
        return b"" if self._has_expired() else self.data.get(previous_key(user), b"")

    def expired(self, user: str) -> bytes:
        """Return the previous password once it must be rejected."""
        password = self.data.get(previous_key(user), b"")
        return password if self._has_expired() and password != self.current(user) else b""

    def accepted(self, user: str) -> tuple[bytes, ...]:
        """Return all of the user's valid passwords, the current one first."""
        return tuple(filter(None, dict.fromkeys((self.current(user), self.staged(user), self.previous(user)))))

    def _has_expired(self) -> bool:
        expires = self.data.get(EXPIRES_KEY, b"")
        return expires.isdigit() and int(expires) <= time.time()


def decode_data(secret: Mapping[str, Any] | None) -> dict[str, bytes]:
    """Return the decoded values of any Secret from the API server, omitting those that are not valid base64."""
    decoded: dict[str, bytes] = {}
    encoded: Mapping[str, str] = (secret or {}).get("data") or {}
    for key, text in encoded.items():
        with suppress(binascii.Error):
            decoded[key] = base64.b64decode(text or "", validate=True)
    return decoded
