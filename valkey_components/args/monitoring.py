"""The `monitoring` key: the objects for the Prometheus Operator and for Grafana."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated

from pydantic import AfterValidator, Field, PlainValidator

from ..manifests.monitoring.alerts import ALERT_NAMES, RULE_LABELS
from .deferred import Plain
from .pod import object_labels, string_map
from .validation import Model, Problem, did_you_mean, fail, list_of, raise_problems


def _alert_labels(value: object) -> dict[str, str]:
    labels = string_map(value)
    raise_problems(_alert_label_problems(labels))
    return labels


def _alert_label_problems(labels: Mapping[str, str]) -> Iterator[Problem]:
    for key, value in labels.items():
        if key in RULE_LABELS:
            yield Problem((key,), value, "is reserved, because it identifies the instance")
        elif not (key.isascii() and key.isidentifier()) or key.startswith("__"):
            yield Problem((key,), value, "must be a Prometheus label name: letters, digits and underscores")


def _alert_name(name: str) -> str:
    if name not in ALERT_NAMES:
        fail(f"is not an alert{did_you_mean(name, ALERT_NAMES) or '; valid names: ' + ', '.join(ALERT_NAMES)}")
    return name


def _runbook_url(url: str) -> str:
    return url if re.fullmatch(r"[^\s#{}]+", url) else fail("must be a URL without a fragment")


class SentinelMonitoring(Model):
    """Monitoring objects of a set of Sentinels."""

    pod_monitor: Plain[bool] = Field(
        default=False,
        description="Creates a PodMonitor, with which the Prometheus Operator scrapes the exporters and the agents.",
    )
    labels: Annotated[Mapping[str, str], PlainValidator(object_labels)] = Field(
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
    alert_labels: Annotated[Mapping[str, str], PlainValidator(_alert_labels)] = Field(
        default={},
        description="Additional labels of every alert, for routing in Alertmanager. `severity` replaces the default.",
        examples=[{"team": "payments"}],
    )
    disabled_alerts: Annotated[
        Sequence[Annotated[str, AfterValidator(_alert_name)]], list_of("[ValkeyEvictingKeys]")
    ] = Field(default=(), description="Names of the alerts to omit.", examples=[["ValkeyEvictingKeys"]])
    runbook_url: Annotated[str, AfterValidator(_runbook_url)] = Field(
        default="docs/runbook.md",
        description="URL at which you publish `docs/runbook.md`. Each alert's `runbook_url` is this value and the "
        "anchor of its section.",
        examples=["https://git.example.com/platform/valkey/blob/main/docs/runbook.md"],
    )
