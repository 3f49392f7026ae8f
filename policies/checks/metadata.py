"""Checks for object labels."""

from __future__ import annotations

from collections.abc import Iterator

from ..model import UNKNOWN, Context, Params, Resource, Violation
from ..parsing import at


def required_labels(resource: Resource, params: Params, _: Context) -> Iterator[Violation]:
    """Report Kubernetes objects that lack a required label."""
    labels = at(resource.props, "metadata", "labels")
    if not resource.is_kubernetes or labels is UNKNOWN or at(resource.props, "metadata") is None:
        return
    missing = [label for label in params["labels"] if at(labels, label) in (None, "")]
    if missing:
        yield Violation(resource, f"is missing required labels: {', '.join(missing)}")
