"""The fields that a user's transformation adds to `ignore_changes`, and that are therefore no manual change (ADR 6)."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, cast

import pulumi

from valkeyctl.kube.labels import IGNORED_ANNOTATION
from valkeyctl.providers.pulumi_compat import add_last_transformation
from valkeyctl.providers.resources.preflight import Preflight

from ..manifests.workloads import IGNORED_CHANGES, IGNORED_CLAIM_CHANGES


def record_ignored_fields(component: pulumi.Resource, preflight: Preflight) -> None:
    """Pass the ignored fields of the component's later children to `preflight`, and to `valkeyctl status`."""
    add_last_transformation(component, partial(_record, preflight))


def _record(
    preflight: Preflight, args: pulumi.ResourceTransformationArgs
) -> pulumi.ResourceTransformationResult | None:
    paths = [path for path in args.opts.ignore_changes or () if _is_users(path)]
    is_object = args.type_.startswith("kubernetes:")
    if not paths or not is_object or not isinstance(args.props.get("metadata"), Mapping):
        return None
    metadata = cast("Mapping[str, Any]", args.props["metadata"])
    preflight.ignore_fields(args.type_.rpartition(":")[2], metadata["name"], paths)
    annotations = with_annotation(metadata.get("annotations") or {}, IGNORED_ANNOTATION, " ".join(paths))
    completed = {**metadata, "annotations": annotations}
    return pulumi.ResourceTransformationResult({**args.props, "metadata": completed}, args.opts)


def _is_users(path: str) -> bool:
    return not path.startswith("metadata") and path not in (*IGNORED_CHANGES, *IGNORED_CLAIM_CHANGES)


def with_annotation(annotations: Any, key: str, value: pulumi.Input[str | None]) -> Any:
    """Add an entry to a map, or to an Output of a map. A map stays one, because a transformation may rely on that."""
    if isinstance(annotations, pulumi.Output):
        return cast("pulumi.Output[Any]", annotations).apply(lambda known: {**known, key: value})
    return {**annotations, key: value}
