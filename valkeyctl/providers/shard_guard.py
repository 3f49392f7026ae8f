"""The dynamic resource that refuses to delete the StatefulSet of a shard that still holds data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.props import CONNECTION_KEYS, changed, place_of
from valkeyctl.providers.base import Connection, Props, Provider, options
from valkeyctl.providers.pulumi_compat import engine


class ShardGuardProvider(Provider):
    """The provider of ShardGuard. Pulumi pickles it by reference, so its import path must not change."""

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Replace the guard if it is for another shard. Update it if the credentials or the connection changed."""
        replaces = changed(olds, news, ("namespace", "instance", "shard"))
        differs = changed(olds, news, ("credentials", *CONNECTION_KEYS))
        return dynamic.DiffResult(changes=bool(replaces or differs), replaces=replaces)

    def create_it(self, props: Props) -> dynamic.CreateResult:
        """Record the inputs. The guard creates no Kubernetes object."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}/s{int(props['shard'])}", dict(props))

    def update_it(self, olds: Props, news: Props) -> Props:  # noqa: ARG002
        """Record the new inputs."""
        return dict(news)

    def delete_it(self, props: Props) -> None:
        """Return if the shard can be deleted safely, and otherwise raise ShardStillNeeded. Read-only."""
        from valkeyctl.operations.scale_in import require_release  # noqa: PLC0415

        credentials = props.get("credentials")
        require_release(place_of(props), int(props["shard"]), credentials, waiting=engine().waiting)


class ShardGuard(dynamic.Resource, module="valkey", name="ShardGuard"):
    """A deletion guard for one shard. It depends on the shard's StatefulSet, so Pulumi must delete it first.

    Its deletion fails while the shard owns or imports slots or holds keys, or while that cannot be determined. The
    exception is a destroy of the whole instance, which `SlotAssignment` has recorded in the status ConfigMap by then.
    """

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        instance: pulumi.Input[str],
        shard: int,
        credentials: Mapping[str, pulumi.Input[str] | None] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """Declare the guard. `credentials` is `{"user", "secretName", "key"}`, or None if the servers need no AUTH."""
        props: dict[str, Any] = {
            **connection.props(),
            "namespace": namespace,
            "instance": instance,
            "shard": shard,
            "credentials": dict(credentials) if credentials is not None else None,
        }
        super().__init__(ShardGuardProvider(), name, props, options(opts))
