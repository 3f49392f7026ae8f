"""The old Pods whose containers, configuration or volumes a rollout changes (ADR 17).

A rollout for a label, a toleration, a size or `restart` starts the same containers again, so there is nothing to prove.
The comparison uses the objects instead of the spec, so it also covers Pulumi transforms and mutating admission.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.objects import Object, annotation_of
from valkeyctl.kube.labels import CODE_ANNOTATION, CONFIG_ANNOTATION, CONTROLLER_REVISION_LABEL
from valkeyctl.kube.pods.discovery import PodDiscovery, server_variable
from valkeyctl.kube.pods.size import spec_memory_limit
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.workloads import lacks_template, name_of, revision_of, template_of
from valkeyctl.operations.inputs.templates import PlannedTemplate, containers_digest
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.plan.canary import is_running_old_pod

#: The variables of the server container that select the failover mode of a replication group.
_FAILOVER_MODE = ("VALKEY_ARCHITECTURE", "VALKEY_AUTOMATIC_FAILOVER")


class ContainerChanges:
    """A comparison of the Pods with the templates that will replace them. Creating one raises KubeError.

    Args:
        pods: The state of all members' Pods after the `pending` writes.
        previous_revision: The template revision of the last successful update, or "" if there was none.
    """

    def __init__(
        self, discovery: PodDiscovery[Any], pods: Sequence[PodState], pending: PendingWrites, previous_revision: str
    ) -> None:
        self._manifests = {pod["metadata"].get("uid"): pod for pod in discovery.pods()}
        self._workloads = {name_of(workload): workload for workload in discovery.workloads()}
        self._pods = pods
        self._pending = pending
        self._losing_fields = pending.losing_container_fields(discovery)
        self._previous_revision = previous_revision

    def manifests(self, pods: Iterable[PodState]) -> list[Object]:
        """Return the objects of those `pods` that still exist."""
        return [self._manifests[pod.uid] for pod in pods if pod.uid in self._manifests]

    @property
    def up_to_date(self) -> list[Object]:
        """The Pods that the rollout keeps or has created."""
        return self.manifests(pod for pod in self._pods if not pod.needs_replacement)

    def changes_code(self, pod: PodState) -> bool:
        """Return whether the Pod's replacement gets another agent or other scripts."""
        template = template_of(self._workloads.get(pod.workload, {}))
        return pod.outdated and pod.code != (self._planned(pod).code or annotation_of(template, CODE_ANNOTATION))

    def changes_containers(self, pod: PodState) -> bool:
        """Return whether a running Pod's replacement gets containers, a configuration or volumes that are untried.

        A repair of an edited image or a deleted PVC, and a return to the last successful update, restore what has
        already run.
        """
        revision = self._pending.revision or pod.template_revision
        is_revert = revision == self._previous_revision and pod.revision != revision
        if is_revert or not pod.server_running:
            return False
        if pod.volume_change is not None and not pod.volume_terminating:
            return True
        is_repair = bool(pod.changed_images) and pod.revision == revision
        return pod.outdated and not is_repair and not self._keeps_containers(pod)

    def left_by_unfinished_rollout(self, shard: int) -> frozenset[Member]:
        """Return the outdated members with other containers, from a later template, than the shard's oldest one.

        An earlier update has created them, and may have ended before they had proven anything.
        """
        old_pods = (pod for pod in self._pods if pod.member.shard == shard and is_running_old_pod(pod))
        by_age = sorted((pod for pod in old_pods if pod.uid in self._manifests), key=lambda pod: pod.created_at)
        if not by_age:
            return frozenset()
        oldest = self._manifests[by_age[0].uid]
        return frozenset(pod.member for pod in by_age[1:] if _has_other_containers(self._manifests[pod.uid], oldest))

    def can_follow(self, old: PodState, new: PodState) -> bool:
        """Return whether, as far as their Pods show, the old server can stay a replica of the new one.

        A setting that needs a restart, such as `databases`, may allow writes that the old server rejects. And a
        primary with more memory could outgrow it.
        """
        manifests = self.manifests((old, new))
        return len(manifests) > 1 and _replication_terms(manifests[0]) == _replication_terms(manifests[1])

    def _keeps_containers(self, pod: PodState) -> bool:
        """Compare like with like where possible, because admission may change a Pod but not its template."""
        manifest = self._manifests.get(pod.uid)
        workload = self._workloads.get(pod.workload)
        if manifest is None or workload is None or pod.pod in self._losing_fields:
            return False
        current = containers_digest(template_of(workload))
        planned = self._planned(pod).containers or current
        if planned == current and not lacks_template(manifest, workload):
            return True
        return containers_digest(manifest) in (planned, *map(containers_digest, self.up_to_date[:1]))

    def _planned(self, pod: PodState) -> PlannedTemplate:
        return self._pending.templates.get(pod.workload, PlannedTemplate())


def _has_other_containers(pod: Object, other: Object) -> bool:
    """Return whether the containers differ, and their templates too. Otherwise only admission has changed them."""
    return _template_id(pod) != _template_id(other) and containers_digest(pod) != containers_digest(other)


def _template_id(pod: Object) -> tuple[str, str | None]:
    return revision_of(pod), pod["metadata"]["labels"].get(CONTROLLER_REVISION_LABEL)


def _replication_terms(pod: Object) -> tuple[object, ...]:
    failover_mode = (server_variable(pod, name) for name in _FAILOVER_MODE)
    return annotation_of(pod, CONFIG_ANNOTATION), spec_memory_limit(pod), *failover_mode
