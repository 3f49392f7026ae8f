"""The room in the ResourceQuotas for the last Pod of an update, and not only for the first (ADR 32).

A rollout evicts a Pod before Kubernetes admits its successor. Neither a dry run nor a trial Pod shows whether that will
succeed, because the quota still counts the Pods that the rollout replaces.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import NamedTuple

from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import DesiredState

Usage = Mapping[tuple[str, str], Fraction]
"""What one member counts toward a quota, by container and by a resource name such as `limits.memory`."""
_VOLUME = ("", "requests.storage")
#: The scopes that select the Pods of every instance. Quotas with other scopes are not checked.
_SCOPES = {"NotTerminating", "NotBestEffort"}


class Shortfall(NamedTuple):
    """The name of a ResourceQuota that is too small, and a description of what it lacks."""

    quota: str
    cause: str


def as_admitted(wanted: Usage, before: Usage, pod: Usage) -> Usage:
    """Return what a Pod of the `wanted` template will use, given a `pod` of the template `before`. Pure.

    Admission adds what a template lacks, such as the defaults of a LimitRange, and lowers an unchanged value again.
    """
    unchanged = {key: min(amount, pod.get(key, amount)) for key, amount in wanted.items() & before.items()}
    return {**pod, **wanted, **unchanged}


def find_shortfall(
    discovery: MemberDiscovery, members: Sequence[Usage], wanted: Usage, peak: DesiredState
) -> Shortfall | None:
    """Return the first quota without room for the Pods of `peak` in the `wanted` size, in place of `members`.

    A surge must also fit beside the old Pods, including those of shards that leave. Reads no quota unless the Pods
    take more room. Raises ApiForbiddenError or another KubeError.
    """
    api = discovery.api
    namespace = discovery.namespace
    count = len(peak.members)
    growth = {name: count * _total([wanted], name) - _total(members, name) for _, name in wanted}
    if peak.temporary_members:
        existing = filter(None, map(discovery.member_of, discovery.pods()))
        missing = count - sum(member.shard < peak.shards for member in existing)
        growth = {name: max(amount, missing * _total([wanted], name)) for name, amount in growth.items()}
    if not any(amount > 0 for amount in growth.values()):
        return None
    for quota in filter(_is_enforced, api.items(path_of("v1", "resourcequotas", namespace))):
        for key, hard in quota["status"]["hard"].items():
            added = growth.get(key if "." in key else f"requests.{key}", 0)
            needed = quantity(quota["status"]["used"].get(key, "0")) + added
            if added > 0 and needed > quantity(hard):
                amount = f"{float(needed):g}" if key.endswith("cpu") else f"{math.ceil(needed / MIB)}Mi"
                cause = f"with {count} Pods, the namespace needs {amount} of {key}, and the quota allows {hard}"
                return Shortfall(quota["metadata"]["name"], cause)
    return None


def _is_enforced(quota: Object) -> bool:
    selects_members = set(quota["spec"].get("scopes", ())) <= _SCOPES and "scopeSelector" not in quota["spec"]
    return selects_members and {"hard", "used"} <= quota.get("status", {}).keys()


def usage_of(spec: Object, volume_size: str = "") -> Usage:
    """Return the usage of a Pod spec and its volume. A missing request defaults to the limit, as in Kubernetes."""
    usage: dict[tuple[str, str], Fraction] = {_VOLUME: quantity(volume_size)} if volume_size else {}
    sidecars = (item for item in spec.get("initContainers") or () if item.get("restartPolicy") == "Always")
    for container in (*spec.get("containers", ()), *sidecars):
        resources: Object = container.get("resources") or {}
        limits: Object = resources.get("limits") or {}
        for kind, values in (("limits", limits), ("requests", limits | (resources.get("requests") or {}))):
            usage |= {(container["name"], f"{kind}.{name}"): quantity(str(value)) for name, value in values.items()}
    return usage


def _total(members: Sequence[Usage], name: str) -> Fraction:
    return sum((amount for one in members for (_, resource), amount in one.items() if resource == name), Fraction())
