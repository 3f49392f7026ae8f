"""The dynamic resource that stops all Pods of an instance for a change that no rolling update can make."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.props import is_unknown
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.deferred import operations
from valkeyctl.providers.pulumi_compat import engine

#: Whether `Preflight` has planned a downtime in this run, by the instance's owner annotation. The resources that would
#: preview a rolling update then skip that: none takes place, and they could not connect to the old Pods.
has_downtime: dict[str, bool] = {}


class DowntimeProvider(Provider):
    """The provider of Downtime. Pulumi pickles it by reference, so its import path must not change."""

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:  # noqa: ARG002
        """Report a change unless the existing Pods are known to need none. `Preflight` previews the downtime."""
        if engine().in_refresh:
            return dynamic.DiffResult(changes=False)
        with suppress(ValkeyctlError):  # The update reports the error if it persists.
            if not is_unknown(news):
                desired = operations().change.parse_preflight(news)
                return dynamic.DiffResult(changes=operations().downtime.is_pending(desired))
        return dynamic.DiffResult(changes=True)

    def on_update(self, olds: Props, news: Props) -> Props:  # noqa: ARG002
        """Stop the Pods if they conflict with the inputs. Resumable. Raises like `stop_and_resume`."""
        operations().downtime.stop_and_resume(operations().change.Change.of({}, news, engine()))
        return news


@dataclass(frozen=True, kw_only=True)
class DowntimeArgs:
    """The instance, and how its next Pods connect to each other. The fields are as for `Preflight`.

    Attributes:
        timeout_s: Seconds to wait for the next Pod to stop.
    """

    owner: str
    namespace: pulumi.Input[str]
    instance: str
    architecture: str
    shards: pulumi.Input[int] | None
    sentinels: pulumi.Input[Mapping[str, Any] | None]
    tls: pulumi.Input[Mapping[str, Any] | None]
    cluster_domain: pulumi.Input[str | None]
    credentials: pulumi.Input[Mapping[str, pulumi.Input[str] | None] | None]
    persistent: pulumi.Input[bool]
    settings: pulumi.Input[Mapping[str, str]]
    timeout_s: pulumi.Input[float]


class Downtime(dynamic.Resource, module="valkey", name="Downtime"):
    """The pause within an update. It exists only with `allowDowntime`, and deleting it does nothing.

    It depends on everything that can be written or tested while the old Pods serve, such as the certificate. The
    ConfigMap with the settings and the StatefulSets depend on it.
    """

    def __init__(self, connection: Connection, args: DowntimeArgs, opts: pulumi.ResourceOptions) -> None:
        props = {**connection.props(), **vars(args), "allow_downtime": True}
        super().__init__(DowntimeProvider(), args.instance, props, with_secret_outputs(opts))
