"""The room that an update needs in the ResourceQuotas, from its first Pod to its last (ADR 32).

A rollout evicts a Pod before Kubernetes admits its successor. Neither a dry run nor a trial Pod shows whether that will
succeed, because the quota still counts the Pods that the rollout replaces.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, NamedTuple

from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiNotFoundError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.quota import QuotaLimit, Shortfall, as_admitted, read_quotas
from valkeyctl.kube.pods.size import server_container
from valkeyctl.kube.pods.workloads import name_of, revision_of, template_of
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.inputs.props import SharedInputs
from valkeyctl.operations.observe.resize import read_original_template

_BYTE_RESOURCES = ("memory", "storage", "hugepages-")


@dataclass(frozen=True, kw_only=True)
class PodChange:
    """What an update does to the Pods of the servers, or to those of the Sentinels.

    Attributes:
        pods: The existing Pods. The update removes those that are not among `members`.
        members: The members at the peak of the update.
        spec: The Pod spec that each of them gets, after admission.
        replaces_pods: Whether there is a rolling update, as opposed to only scaling or a resize in place.
        adds_temporary_pods: Whether some `members` are temporary. Those start before any Pod is removed.
    """

    pods: Mapping[Member, Object]
    members: Collection[Member]
    spec: Object
    replaces_pods: bool
    adds_temporary_pods: bool = False

    def growth(self, limit: QuotaLimit) -> Fraction:
        """Return the most by which the usage of `limit` rises during the update. It is negative if the usage falls."""
        new = limit.usage_of_pod(self.spec)
        usage = {member: limit.usage_of_pod(pod["spec"]) for member, pod in self.pods.items()}
        at_end = len(self.members) * new - sum(usage.values())
        if not self.replaces_pods:
            return at_end

        # If the Pods shrink, the usage is highest at the start. Added Pods start before the first Pod is replaced.
        kept = [amount for member, amount in usage.items() if member in self.members]
        freed = sum(usage.values()) - sum(kept)
        added = len(self.members) - len(kept)
        if not added:
            at_start = new - max(kept) - freed
        elif self.adds_temporary_pods:
            at_start = added * new
        else:
            at_start = added * new - freed
        return max(at_start, at_end)


class ClaimChange(NamedTuple):
    """A PVC that an update creates, replaces or expands. `before` is None if it does not exist yet."""

    before: Storage | None
    after: Storage

    def growth(self, limit: QuotaLimit) -> Fraction:
        """Return the amount by which the usage of `limit` rises."""
        freed = limit.usage_of_claim(self.before) if self.before else 0
        return limit.usage_of_claim(self.after) - freed


def find_shortfall(
    limits: Iterable[QuotaLimit], pods: Sequence[PodChange], claims: Sequence[ClaimChange] = ()
) -> Shortfall | None:
    """Return the first quota that would reject a Pod or a PVC of these changes, or None. Pure.

    The cause names each limit of that quota that is too low.
    """
    causes: dict[str, list[str]] = {}
    for limit in limits:
        growth = sum(change.growth(limit) for change in (*pods, *claims))
        # A quota that was lowered below its usage also rejects a successor that is no larger than the old Pod.
        limits_successors = any(change.replaces_pods and limit.usage_of_pod(change.spec) for change in pods)
        needed = limit.used + growth
        if (growth > 0 or limits_successors) and needed > quantity(limit.hard):
            cause = f"the namespace needs {_describe_amount(needed, limit.key)}, and the quota allows {limit.hard}"
            causes.setdefault(limit.quota, []).append(cause)
    if not causes:
        return None
    quota = next(iter(causes))
    return Shortfall(quota, "; ".join(causes[quota]))


def _describe_amount(amount: Fraction, key: str) -> str:
    resource = key.rpartition("/")[2]
    if any(name in resource for name in _BYTE_RESOURCES):
        return f"{math.ceil(amount / MIB)}Mi of {key}"
    return f"{float(amount):g} {key}"


def find_rollout_shortfall(
    discovery: PodDiscovery[Any], members: Collection[Member], desired: SharedInputs | None = None
) -> Shortfall | None:
    """Return the first quota that has no room to give all `members` new Pods now. Read-only. Raises KubeError.

    `desired` is None for Sentinels. Returns None if the Pods fit, or if the quotas or their original template cannot be
    read.
    """
    with suppress(ApiForbiddenError, ApiNotFoundError):
        limits = read_quotas(discovery.api, discovery.namespace)
        if not limits or not (pods := pods_by_member(discovery)):
            return None
        template = deepcopy(template_of(min(discovery.workloads(), key=name_of, default={})))
        # In a preview, the workload has the old template.
        if desired and revision_of(template) != desired.workload_revision:
            server_container(template)["resources"] = desired.size
        sample = newest_pod(pods.values())
        original = read_original_template(discovery.api, sample)
        change = PodChange(
            pods=pods,
            members=members,
            spec=as_admitted(template.get("spec", {}), original["spec"], sample["spec"]),
            replaces_pods=True,
            adds_temporary_pods=bool(desired and desired.temporary_members),
        )
        return find_shortfall(limits, [change])
    return None


def pods_by_member(discovery: PodDiscovery[Any]) -> dict[Member, Object]:
    """Read the existing Pods. Raises KubeError."""
    return {member: pod for pod in discovery.pods() if (member := discovery.member_of(pod)) is not None}


def newest_pod(pods: Iterable[Object]) -> Object:
    """Return the Pod that was created last, which best shows what admission does now. There must be at least one."""
    return max(pods, key=lambda pod: pod["metadata"].get("creationTimestamp", ""))
