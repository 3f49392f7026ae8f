"""The record of a connection Secret. It names Secrets only, so it may appear in Pulumi's state and in a ConfigMap."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class ConnectionSecretSpec:
    """A Secret with everything that an application needs to connect as `user`.

    Attributes:
        namespaces: The namespaces that get a copy, in addition to the instance's.
        password_secret: The Secret with the user's passwords, or None if the user has none.
        password_keys: The keys in `password_secret`. The first one that has a password applies.
    """

    name: str
    user: str
    namespaces: tuple[str, ...] = ()
    password_secret: str | None = None
    password_keys: tuple[str, ...] = ()

    def locations(self, namespace: str) -> tuple[str, ...]:
        """Return all namespaces that have the Secret, starting with the instance's `namespace`."""
        return tuple(dict.fromkeys((namespace, *self.namespaces)))
