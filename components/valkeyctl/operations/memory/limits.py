"""The memory limits of an instance's server containers, which admission or an in-place resize may have changed."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from valkeyctl.dataplane.memory_budget import MAXMEMORY, MIB, fit_to_limit
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import AGENT_CONTAINER, MEMORY_LIMIT_VARIABLE, SERVER_CONTAINER
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.workloads import revision_of


@dataclass(frozen=True)
class PodLimits:
    """The memory limit of one Pod's server container, in bytes, or None for no limit.

    Attributes:
        spec: The limit in the template from which the Pod was created.
        actual: The limit that the container has.
        revision: The revision of that template.
    """

    spec: int | None = None
    actual: int | None = None
    revision: str = ""

    def fit(self, settings: Mapping[str, str]) -> dict[str, str]:
        """Return the directives that the Pod's agent applies for the desired `settings`."""
        return fit_to_limit(settings, spec_limit=self.spec, actual_limit=self.actual)


def read_limits(discovery: MemberDiscovery) -> dict[Member, PodLimits]:
    """Read the limits of each member that has a Pod. Raises KubeError."""
    return {member: limits_of(pod) for pod in discovery.pods() if (member := discovery.member_of(pod)) is not None}


def limits_of(pod: Object) -> PodLimits:
    """Return the limits of a Pod or a Pod template. During a resize, only the status has the limit that is in force."""
    spec: Object = pod.get("spec") or {}
    status = _named((pod.get("status") or {}).get("containerStatuses"), SERVER_CONTAINER)
    actual = _limit_of(status) or _limit_of(_named(spec.get("containers"), SERVER_CONTAINER))
    variable = _named(_named(spec.get("initContainers"), AGENT_CONTAINER).get("env"), MEMORY_LIMIT_VARIABLE)
    # An agent without the variable does not adapt the directives. The API server omits an empty value.
    declared = (int(variable.get("value") or 0) or None) if variable else actual
    return PodLimits(declared, actual, revision_of(pod))


def _named(items: Iterable[Object] | None, name: str) -> Object:
    return next((item for item in items or () if item.get("name") == name), {})


def _limit_of(container: Object) -> int | None:
    resources: Object = container.get("resources") or {}
    limits: Object = resources.get("limits") or {}
    limit = quantity(str(limits.get("memory") or 0))
    return int(limit) or None


def settings_by_shard(
    discovery: MemberDiscovery, settings: Mapping[str, str], shards: int, revision: str
) -> dict[int, Mapping[str, str]]:
    """Return the directives that each shard will have: those of its member with the least memory. Raises KubeError.

    Only Pods of the desired `revision` count, or all if it is "". Other Pods are replaced, and assumed to get the limit
    in the spec.
    """
    result: dict[int, Mapping[str, str]] = dict.fromkeys(range(shards), settings)
    for member, limits in read_limits(discovery).items():
        if member.shard < shards and revision in ("", limits.revision):
            result[member.shard] = limits.fit(result[member.shard])
    return result


def maxmemory_of(settings: Mapping[str, str]) -> int | None:
    """Return the `maxmemory` in bytes, or None if it is unlimited. `settings` have the form of `CONFIG GET`."""
    return int(settings.get(MAXMEMORY) or 0) or None


def is_lower(new: int | None, old: int | None) -> bool:
    """Return whether a limit decreases, where None and 0 are no limit."""
    return bool(new and (not old or new < old))


def format_limit(limit: int) -> str:
    """Format bytes as a Kubernetes quantity in whole Mi or Gi, such as `256Mi`."""
    mebibytes = round(limit / MIB)
    return f"{mebibytes}Mi" if mebibytes % 1024 else f"{mebibytes // 1024}Gi"
