"""Cases for the rule on labels."""

from __future__ import annotations

from tests.unit.policies.cases.case import Cases, one
from tests.unit.policies.objects import LABELS, resource, statefulset

TEAM = {**LABELS, "team": "search"}

BAD: Cases = {
    "required-labels": {
        "standard labels missing": one(
            resource("Service", "cache", {"metadata": {"labels": {"app.kubernetes.io/name": "valkey"}}}),
            "labels: app.kubernetes.io/instance, app.kubernetes.io/managed-by",
        ),
        "custom label": one(statefulset(), "labels: team", labels=["team"]),
    },
}

GOOD: Cases = {
    "required-labels": {"custom label": one(resource("Service", "x", {"metadata": {"labels": TEAM}}), labels=["team"])},
}
