"""The child resources for `monitoring`. No other resource depends on them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import pulumi
import pulumi_kubernetes as kubernetes

from .args.instance import Exporter, InstanceSettings, Location
from .args.monitoring import SentinelMonitoring
from .inputs import Inputs
from .manifests.metadata import Identity, selector
from .manifests.monitoring import objects as monitoring
from .manifests.monitoring.alerts import AlertScope
from .manifests.monitoring.objects import API_VERSION, POD_MONITOR, PROMETHEUS_RULE
from .manifests.pod import exporter
from .manifests.pod.template import AGENT_METRICS_PORT_NAME
from .names import Names
from .provider import KubernetesAccess, child_options

if TYPE_CHECKING:
    from pulumi_kubernetes.meta.v1 import ObjectMetaArgsDict

ObjectRef = tuple[str, str, str]


def monitoring_objects(names: Names, args: InstanceSettings) -> list[ObjectRef]:
    """Return the API version, kind and name of each monitoring object of an instance."""
    enabled = {
        (API_VERSION, POD_MONITOR, names.service): args.monitoring.pod_monitor,
        (API_VERSION, PROMETHEUS_RULE, names.service): _has_alerts(args),
        ("v1", "ConfigMap", names.dashboard): args.monitoring.grafana_dashboard,
    }
    return [item for item, is_enabled in enabled.items() if is_enabled]


def create_monitoring(
    component: pulumi.Resource,
    inputs: Inputs[Location],
    args: InstanceSettings,
    identity: Identity,
    access: KubernetesAccess,
    *,
    shards: int,
    replicas: int,
    preflight: pulumi.Resource,
    assignment: pulumi.Resource,
) -> None:
    """Create the monitoring objects of an instance. `assignment` is the resource that reconciles its servers."""
    settings, names, namespace = args.monitoring, Names(identity.instance), pulumi.Output.from_input(identity.namespace)
    metadata = inputs.with_metadata(identity.metadata(names.service), "labels", lambda: settings.labels)
    if settings.pod_monitor:
        ports = [AGENT_METRICS_PORT_NAME, *([exporter.PORT_NAME] if args.exporter.enabled else [])]
        opts = child_options(component, preflight, provider=access.objects)
        create_pod_monitor(names.service, metadata, pod_labels=selector(names.instance), ports=ports, opts=opts)
    if _has_alerts(args):

        def rules(namespace: str) -> dict[str, Any]:
            scope = AlertScope(
                namespace=namespace,
                instance=names.instance,
                architecture=identity.architecture,
                shards=shards,
                replicas=replicas,
                exporter=args.exporter.enabled,
                tls=args.tls is not None,
                is_cache=str(args.config.get("maxmemory-policy", "")).lower().startswith("allkeys-"),
                has_source=args.followed_source is not None,
                max_backup_age_s=args.backup.max_age_s if args.backup else None,
            )
            return monitoring.prometheus_rule_spec(scope, settings)

        spec = namespace.apply(lambda known: inputs.derive(lambda: rules(known)))
        # The rules expect the new number of Pods, so they would fire while those are still being created.
        opts = child_options(component, assignment, provider=access.objects)
        _custom_resource(PROMETHEUS_RULE, names.service, metadata, spec, opts)
    if settings.grafana_dashboard:
        metadata = inputs.with_metadata(
            identity.metadata(names.dashboard), "labels", lambda: {**monitoring.DASHBOARD_LABELS, **settings.labels}
        )
        data = namespace.apply(lambda known: monitoring.dashboard_data(known, names.instance))
        opts = child_options(component, preflight, provider=access.objects)
        kubernetes.core.v1.ConfigMap(names.dashboard, metadata=metadata, data=data, opts=opts)


def has_sentinel_pod_monitor(settings: SentinelMonitoring, sidecar: Exporter) -> bool:
    """Return whether a set of Sentinels gets a PodMonitor. It has no agents, so only exporters can be scraped."""
    return settings.pod_monitor and sidecar.enabled


def create_pod_monitor(
    name: str,
    metadata: ObjectMetaArgsDict,
    *,
    pod_labels: Mapping[str, str],
    ports: Sequence[str],
    opts: pulumi.ResourceOptions,
) -> None:
    """Create a PodMonitor for the named `ports` of the Pods with `pod_labels`."""
    spec = monitoring.pod_monitor_spec(pod_labels, ports)
    _custom_resource(POD_MONITOR, name, metadata, spec, opts)


def _has_alerts(args: InstanceSettings) -> bool:
    """Return whether an instance gets a PrometheusRule. A paused instance has no primary on purpose."""
    return args.monitoring.prometheus_rule and not args.paused


def _custom_resource(kind: str, name: str, metadata: Any, spec: Any, opts: pulumi.ResourceOptions) -> None:
    kubernetes.apiextensions.CustomResource(name, API_VERSION, kind, metadata=metadata, spec=spec, opts=opts)
