"""The child resources for `monitoring`. No other resource depends on them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pulumi
import pulumi_kubernetes as kubernetes

from ..args.monitoring import SentinelMonitoring
from ..manifests.metadata import selector
from ..manifests.monitoring import objects as monitoring
from ..manifests.monitoring.alerts import AlertScope
from ..manifests.monitoring.objects import API_VERSION, POD_MONITOR, PROMETHEUS_RULE
from ..manifests.pod import exporter
from ..manifests.pod.template import AGENT_METRICS_PORT_NAME
from ..servers import Args, Servers
from .context import Children


def create_monitoring(children: Children, servers: Servers[Args], assignment: pulumi.Resource) -> None:
    """Create the monitoring objects of an instance. `assignment` is the resource that reconciles its servers."""
    args, names, inputs = servers.args, servers.names, children.inputs
    settings, namespace = args.monitoring, pulumi.Output.from_input(args.namespace)
    if settings.pod_monitor:
        ports = [AGENT_METRICS_PORT_NAME, *([exporter.PORT_NAME] if args.exporter.enabled else [])]
        create_pod_monitor(children, names.service, settings, selector(names.instance), ports)
    # A paused instance has no primary on purpose.
    if settings.prometheus_rule and not args.paused:
        spec = namespace.apply(lambda known: inputs.derive(lambda: _rule_spec(servers, known)))
        # The rules expect the new number of Pods, so they would fire while those are still being created.
        _create_custom_resource(children, PROMETHEUS_RULE, names.service, settings, spec, assignment)
    if settings.grafana_dashboard:
        metadata = inputs.with_metadata(
            servers.identity.metadata(names.dashboard),
            "labels",
            lambda: {**monitoring.DASHBOARD_LABELS, **settings.labels},
        )
        data = namespace.apply(lambda known: monitoring.dashboard_data(known, names.instance))
        kubernetes.core.v1.ConfigMap(names.dashboard, metadata=metadata, data=data, opts=children.object_options())


def create_pod_monitor(
    children: Children, name: str, settings: SentinelMonitoring, pod_labels: Mapping[str, str], ports: Sequence[str]
) -> None:
    """Create a PodMonitor for the named `ports` of the Pods with `pod_labels`."""
    _create_custom_resource(children, POD_MONITOR, name, settings, monitoring.pod_monitor_spec(pod_labels, ports))


def _rule_spec(servers: Servers[Args], namespace: str) -> dict[str, Any]:
    args = servers.args
    scope = AlertScope(
        namespace=namespace,
        instance=servers.instance,
        architecture=servers.architecture,
        shards=servers.shards,
        replicas=args.replicas,
        exporter=args.exporter.enabled,
        tls=args.tls is not None,
        is_cache=str(args.config.get("maxmemory-policy", "")).lower().startswith("allkeys-"),
        has_source=args.followed_source is not None,
        has_backup=args.backup is not None,
        max_backup_age_s=args.backup.max_age_s if args.backup else None,
        max_drill_age_s=args.backup.max_drill_age_s if args.backup else None,
    )
    return monitoring.prometheus_rule_spec(scope, args.monitoring)


def _create_custom_resource(
    children: Children, kind: str, name: str, settings: SentinelMonitoring, spec: Any, *after: pulumi.Resource
) -> None:
    metadata: Any = children.inputs.with_metadata(children.identity.metadata(name), "labels", lambda: settings.labels)
    opts = children.object_options(*after)
    kubernetes.apiextensions.CustomResource(name, API_VERSION, kind, metadata=metadata, spec=spec, opts=opts)
