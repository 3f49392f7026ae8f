"""The `monitoring` key: the objects for the Prometheus Operator and for Grafana."""

from collections.abc import Mapping, Sequence
from typing import Annotated

from pydantic import AfterValidator, Field

from valkeyctl.dataplane.spelling import did_you_mean

from ..manifests.monitoring.alerts import ALERT_NAMES, RULE_LABELS
from .deferred import Plain
from .pod import ObjectLabels
from .validation import Model, Text, checked, fail, matching


def _alert_label_problem(key: str) -> str:
    if key in RULE_LABELS:
        return "is reserved, because it identifies the instance"
    is_valid = key.isascii() and key.isidentifier() and not key.startswith("__")
    return "" if is_valid else "must be a Prometheus label name: letters, digits and underscores"


def _alert_name(name: str) -> str:
    if name not in ALERT_NAMES:
        fail(f"is not an alert{did_you_mean(name, ALERT_NAMES) or '; valid names: ' + ', '.join(ALERT_NAMES)}")
    return name


class SentinelMonitoring(Model):
    """Monitoring objects of a set of Sentinels."""

    pod_monitor: Plain[bool] = Field(
        default=False,
        description="Creates a PodMonitor, with which the Prometheus Operator scrapes the exporters and the agents.",
    )
    labels: ObjectLabels = Field(
        default={},
        description="Additional labels of the monitoring objects, such as those that your Prometheus selects them by.",
        examples=[{"release": "kube-prometheus-stack"}],
    )


class Monitoring(SentinelMonitoring):
    """Monitoring objects of an instance. Changing them replaces no Pod."""

    prometheus_rule: Plain[bool] = Field(
        default=False,
        description="Creates a PrometheusRule with the instance's alerts. They rely on the target labels that the "
        "PodMonitor adds.",
    )
    grafana_dashboard: Plain[bool] = Field(
        default=False,
        description='Creates a ConfigMap with a dashboard, labeled `grafana_dashboard: "1"` for Grafana\'s sidecar.',
    )
    alert_labels: Mapping[Annotated[str, checked(_alert_label_problem)], Text] = Field(
        default={},
        description="Additional labels of every alert, for routing in Alertmanager. `severity` replaces the default.",
        examples=[{"team": "payments"}],
    )
    disabled_alerts: Sequence[Annotated[str, AfterValidator(_alert_name)]] = Field(
        default=(), description="Names of the alerts to omit.", examples=[["ValkeyEvictingKeys"]]
    )
    runbook_url: Annotated[str, matching(r"(?u:[^\s#{}]+)", "must be a URL without a fragment")] = Field(
        default="docs/runbook.md",
        description="URL at which you publish `docs/runbook.md`. Each alert's `runbook_url` is this value and the "
        "anchor of its section.",
        examples=["https://git.example.com/platform/valkey/blob/main/docs/runbook.md"],
    )
