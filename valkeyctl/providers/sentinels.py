"""The dynamic resource that waits for the Sentinel Pods and rolls them to the current template."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.props import CONNECTION_KEYS, changed, is_unknown
from valkeyctl.providers.base import Connection, Props, Provider, options
from valkeyctl.providers.pulumi_compat import engine

#: What a change of is an update that has something to do.
DECLARED_KEYS = (
    "owner",
    "namespace",
    "set_name",
    "replicas",
    "port",
    "credentials",
    "timeout_s",
    "workload_revision",
    "paused",
    *CONNECTION_KEYS,
)


class SentinelMonitorProvider(Provider):
    """Pickled by reference into Pulumi's state: the path of this class may never change."""

    one_per_instance = True

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Compares what is declared, and looks at the Pods: one of a former template is an update."""
        from valkeyctl.operations.sentinel_rollout import to_do  # noqa: PLC0415

        replaces = changed(olds, news, ("namespace", "set_name"))
        if replaces or is_unknown([news.get(key) for key in DECLARED_KEYS]):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        differs = bool(changed(olds, news, DECLARED_KEYS))
        lines = to_do(news)
        for line in lines:
            engine().to_do(line)
        return dynamic.DiffResult(changes=differs or bool(lines), replaces=replaces)

    def create_it(self, props: Props) -> dynamic.CreateResult:
        """Waits until every Sentinel answers."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['set_name']}", self.update_it({}, props))

    def update_it(self, olds: Props, news: Props) -> Props:  # noqa: ARG002
        """Replaces the Pods of a former template, one at a time, each while the others have a quorum of all names."""
        from valkeyctl.operations.sentinel_rollout import roll  # noqa: PLC0415

        roll(news, engine(), engine().progress)
        return dict(news)


class SentinelMonitor(dynamic.Resource, module="valkey", name="SentinelMonitor"):
    """One a set of Sentinels; depends on its StatefulSet. A `PrimaryAssignment` that is monitored by the set depends on
    it.
    """

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        owner: pulumi.Input[str],
        namespace: pulumi.Input[str],
        set_name: str,
        replicas: pulumi.Input[int],
        port: pulumi.Input[int] = 26379,
        credentials: Mapping[str, pulumi.Input[str] | None] | None = None,
        timeout_s: pulumi.Input[float] = 600,
        workload_revision: pulumi.Input[str] = "",
        paused: pulumi.Input[bool] = False,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """`set_name`: the StatefulSet, whose update strategy is OnDelete. `credentials`, `{"user", "secretName",
        "key"}`: how to sign in at the Sentinels. `workload_revision`: any string that changes when the Pod template
        does. `paused`: no Pod is to run, and nothing is waited for.
        """
        props: dict[str, Any] = {
            **connection.props(),
            "owner": owner,
            "namespace": namespace,
            "set_name": set_name,
            "replicas": replicas,
            "port": port,
            "credentials": dict(credentials) if credentials is not None else None,
            "timeout_s": timeout_s,
            "workload_revision": workload_revision,
            "paused": paused,
        }
        super().__init__(SentinelMonitorProvider(), name, props, options(opts))
