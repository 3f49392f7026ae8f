"""The evaluation of Kubernetes label selectors, also for Pods that do not exist yet. Pure."""

from collections.abc import Collection, Mapping
from typing import Any

Labels = Mapping[str, str]


def selects(selector: Mapping[str, Any] | None, labels: Labels, *, undecided: Collection[str] = ()) -> bool:
    """Return whether a `LabelSelector` matches `labels`. An empty selector matches everything, and None nothing.

    A requirement on one of the `undecided` keys is assumed to hold, and so is one with an invalid operator.
    """
    if selector is None:
        return False
    equalities: Labels = selector.get("matchLabels") or {}
    requirements: list[Mapping[str, Any]] = [
        *({"key": key, "operator": "In", "values": [value]} for key, value in equalities.items()),
        *(selector.get("matchExpressions") or ()),
    ]
    return all(one.get("key") in undecided or _holds(one, labels) for one in requirements)


def _holds(requirement: Mapping[str, Any], labels: Labels) -> bool:
    """Return whether `labels` satisfy an entry of `matchExpressions`, or True if its operator is not known."""
    key = str(requirement.get("key"))
    values: Collection[str] = requirement.get("values") or ()
    results = {
        "In": labels.get(key) in values,
        "NotIn": labels.get(key) not in values,
        "Exists": key in labels,
        "DoesNotExist": key not in labels,
    }
    return results.get(str(requirement.get("operator")), True)
