"""The workloads that run an instance's members: one StatefulSet per shard, or one Deployment per member (ADR 25).

This module holds what differs between the two kinds, so that discovery, rollouts and scaling are written once. A
*member name* is `<instance>-s<shard>-<ordinal>`. It is the host name of the member's Pod under both kinds, but the
Pod's name only under a StatefulSet. Functions that take an `Api` raise KubeError if a request fails.
"""

import json
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from http import HTTPStatus
from typing import NamedTuple

from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, annotation_of, path_of, terminating
from valkeyctl.kube.labels import (
    CONTROLLER_REVISION_LABEL,
    INSTANCE_LABEL,
    ONLY_COPY_ANNOTATION,
    ORDINAL_LABEL,
    REVISION_ANNOTATION,
    SHARD_LABEL,
    WorkloadKind,
)
from valkeyctl.kube.managed_fields import ManualChange, manual_changes
from valkeyctl.kube.pods.size import is_resizing
from valkeyctl.kube.records.storage import NO_STORAGE, Storage
lazy from valkeyctl.kube.api.client import Api, Lister


def workload_path(kind: WorkloadKind, namespace: str | None, name: str | None = None) -> str:
    """Return the API path of a workload, or of the collection if `name` is None."""
    return path_of("apps/v1", kind.plural, namespace, name)


def list_workloads(api: Lister, kind: WorkloadKind, namespace: str | None, label_selector: str) -> list[Object]:
    """List the workloads of one kind. Each has the `kind` field, which the API server omits in a list.

    Access to Deployments is optional for users of StatefulSets, so Deployments count as absent if RBAC forbids listing
    them.
    """
    try:
        items = api.items(workload_path(kind, namespace), {"labelSelector": label_selector})
    except ApiForbiddenError as error:
        if kind is WorkloadKind.STATEFULSET or error.status != HTTPStatus.FORBIDDEN:
            raise
        return []
    return [{**item, "kind": str(kind)} for item in items]


def kind_of(workload: Object) -> WorkloadKind:
    """Return the kind of a workload."""
    return WorkloadKind(workload.get("kind") or WorkloadKind.STATEFULSET)


def name_of(item: Object) -> str:
    """Return the name of a workload or another object."""
    return str(item["metadata"]["name"])


def replicas_of(workload: Object) -> int:
    """Return the number of Pods that a workload requests."""
    return int((workload.get("spec") or {}).get("replicas") or 0)


def shard_of(workload: str, instance: str) -> int | None:
    """Return the shard number in a workload's name, or None if the name is not of this instance."""
    match = re.fullmatch(rf"{re.escape(instance)}-s(0|[1-9]\d*)(-\d+)?", workload)
    return int(match[1]) if match else None


def requested_members(workload: Object) -> list[str]:
    """Return the names of the members that a workload requests. Further Pods of a Deployment are not members."""
    name = name_of(workload)
    replicas = replicas_of(workload)
    return list(dict.fromkeys(kind_of(workload).member_name(name, ordinal) for ordinal in range(replicas)))


def scale(api: Api, namespace: str, workload: Object, replicas: int) -> None:
    """Set the number of Pods of a workload. Idempotent."""
    api.merge(workload_path(kind_of(workload), namespace, name_of(workload)), {"spec": {"replicas": replicas}})


def is_observed(workload: Object) -> bool:
    """Return whether a workload's `observedGeneration` has reached its `generation`."""
    generation = (workload.get("metadata") or {}).get("generation")
    observed = (workload.get("status") or {}).get("observedGeneration")
    return generation is None or int(observed or 0) >= int(generation)


def revision_of(item: Object) -> str:
    """Return the revision annotation of a Pod or of a Pod template, or "" if it has none."""
    return annotation_of(item, REVISION_ANNOTATION)


def template_of(workload: Object) -> Object:
    """Return the Pod template of a workload."""
    return (workload.get("spec") or {}).get("template") or {}


def storage_of(workload: Object) -> Storage:
    """Return the storage in a workload's claim template."""
    templates: list[Object] = (workload.get("spec") or {}).get("volumeClaimTemplates") or []
    return Storage.from_claim_spec(templates[0]["spec"]) if templates else NO_STORAGE


def template_changes(workload: Object, ignored: Sequence[str] = ()) -> list[ManualChange]:
    """Return what may be manual changes to a Pod template. `pulumi up` reverts them before it replaces any Pod.

    `ignored` are further Pulumi property paths to leave out.
    """
    return [change for change in manual_changes(workload, ignored) if change.is_within("spec", "template")]


def is_outdated(pod: Object, workload: Object) -> bool:
    """Return whether the Pod `lacks_template`, unless it may lack only manual changes."""
    if template_changes(workload):
        return is_resizing(revision_of(pod)) or revision_of(pod) != revision_of(template_of(workload))
    return lacks_template(pod, workload)


def lacks_template(pod: Object, workload: Object) -> bool:
    """Return whether the Pod has another template than its workload's current one, or an unfinished resize."""
    if is_resizing(revision_of(pod)):
        return True
    status = workload.get("status") or {}
    template = template_of(workload)
    if annotation_of(pod, ONLY_COPY_ANNOTATION) != annotation_of(template, ONLY_COPY_ANNOTATION):
        return revision_of(pod) != revision_of(template)  # The controller also counts that annotation.
    if kind_of(workload) is WorkloadKind.STATEFULSET:
        revision = (pod["metadata"].get("labels") or {}).get(CONTROLLER_REVISION_LABEL)
        newest = status.get("updateRevision")
        return bool(revision and newest and revision != newest)
    # The counts also reveal a transform's change to the template, but they lag while the Deployment replaces its Pod.
    settled = is_paused(workload) and is_observed(workload)
    has_only_old_pods = bool(settled and status.get("replicas") and not status.get("updatedReplicas"))
    return has_only_old_pods or revision_of(pod) != revision_of(template)


#: Field of the Pod spec → the corresponding field of the Pod status.
_CONTAINER_FIELDS = {"initContainers": "initContainerStatuses", "containers": "containerStatuses"}


class ChangedImage(NamedTuple):
    """A container whose image was changed after its Pod was created."""

    container: str
    actual: str
    expected: str

    def __str__(self) -> str:
        return f"container {self.container} has image {self.actual} instead of {self.expected}"


def changed_images(pod: Object, workload: Object) -> Iterator[ChangedImage]:
    """Yield the changed images of a Pod that was created from its workload's current template. Sends no request.

    A mutating webhook may rewrite an image when the Pod is created, to pin a digest or to use a mirror. That is not
    drift, and replacing the Pod would only repeat it. A later change leaves two traces:

    - The client's field manager takes the `image` field from the controller that created the Pod. Changes by mutating
      webhooks are not attributed to any manager.
    - The container restarts, and from Kubernetes 1.33 the Pod's `generation` increases. This also reveals a client that
      forges or clears `managedFields`.
    """
    template: Object = template_of(workload).get("spec") or {}
    for field in _CONTAINER_FIELDS:
        expected = {container["name"]: container.get("image") for container in template.get(field) or []}
        for container in (pod.get("spec") or {}).get(field) or []:
            name = str(container["name"])
            image = container.get("image")
            if expected.get(name, image) != image and _changed_after_creation(pod, field, name):
                yield ChangedImage(name, str(image), str(expected[name]))


def _changed_after_creation(pod: Object, field: str, container: str) -> bool:
    metadata = pod["metadata"]
    managed: list[Object] = [entry.get("fieldsV1") or {} for entry in metadata.get("managedFields") or []]
    creator = next((fields for fields in managed if "f:generateName" in fields.get("f:metadata", {})), None)
    if creator is None:
        return _has_restarted(pod, field, container)
    key = "k:" + json.dumps({"name": container}, separators=(",", ":"))
    if "f:image" not in creator.get("f:spec", {}).get(f"f:{field}", {}).get(key, {}):
        return True
    # The generation alone is not enough: removing a scheduling gate increments it on every new Pod.
    return int(metadata.get("generation") or 1) > 1 and _has_restarted(pod, field, container)


def _has_restarted(pod: Object, field: str, container: str) -> bool:
    """Return whether the container has restarted, or has stopped and is waiting to restart."""
    statuses: list[Object] = (pod.get("status") or {}).get(_CONTAINER_FIELDS[field]) or []
    return any(
        status.get("name") == container and (status.get("restartCount") or status.get("lastState"))
        for status in statuses
    )


class PodIdentity(NamedTuple):
    """The member that a Pod runs, and the kind and name of the workload that controls the Pod."""

    member_name: str
    kind: WorkloadKind
    workload: str


def identity_of(pod: Object) -> PodIdentity | None:
    """Return the identity of a Pod, or None if neither a StatefulSet nor a member's Deployment controls it.

    Labels or a name alone are not enough, because a foreign Pod may have the same ones.
    """
    metadata = pod["metadata"]
    labels = pod["metadata"].get("labels") or {}
    owner: Object = next((owner for owner in metadata.get("ownerReferences") or [] if owner.get("controller")), {})
    if owner.get("kind") == WorkloadKind.STATEFULSET:
        return PodIdentity(str(metadata["name"]), WorkloadKind.STATEFULSET, str(owner.get("name")))
    name = f"{labels.get(INSTANCE_LABEL)}-s{labels.get(SHARD_LABEL)}-{labels.get(ORDINAL_LABEL)}"
    # The Deployment controller names each ReplicaSet `<Deployment>-<pod-template-hash>`.
    if (owner.get("kind"), owner.get("name")) == ("ReplicaSet", f"{name}-{labels.get('pod-template-hash')}"):
        return PodIdentity(name, WorkloadKind.DEPLOYMENT, name)
    return None


def is_deployment_pod(pod: Object) -> bool:
    """Return whether a member's Deployment controls the Pod."""
    identity = identity_of(pod)
    return identity is not None and identity.kind is WorkloadKind.DEPLOYMENT


def is_paused(deployment: Object) -> bool:
    """Return whether a Deployment's rollouts are paused."""
    return bool((deployment.get("spec") or {}).get("paused"))


def set_paused(api: Api, namespace: str, name: str, *, paused: bool) -> None:
    """Pause or resume a Deployment. A resumed Deployment replaces an outdated Pod immediately. Idempotent.

    A Deployment has no `OnDelete` strategy, so each one stays paused until it is its member's turn in a rollout. A
    paused Deployment creates no ReplicaSet: it replaces a lost Pod from the previous template, and has no Pod at all
    until it is first resumed. Pulumi writes `paused: true` together with every template, so a Deployment that a killed
    update left resumed never receives a further template early.
    """
    api.merge(workload_path(WorkloadKind.DEPLOYMENT, namespace, name), {"spec": {"paused": paused}})


def sync_paused(api: Api, namespace: str, workloads: Iterable[Object], without_pod: Collection[str]) -> list[str]:
    """Resume the Deployments named in `without_pod`, and pause those that have a Pod of their template. Idempotent.

    Returns the names of the Deployments that are not paused afterward. StatefulSets are ignored.
    """
    resumed: list[str] = []
    for workload in workloads:
        if kind_of(workload) is not WorkloadKind.DEPLOYMENT or terminating(workload):
            continue
        name = name_of(workload)
        is_current = (workload.get("status") or {}).get("updatedReplicas")
        if not replicas_of(workload) or (is_current and is_observed(workload)):
            paused = True
        else:
            paused = is_paused(workload) and name not in without_pod
        if paused != is_paused(workload):
            set_paused(api, namespace, name, paused=paused)
        if not paused:
            resumed.append(name)
    return resumed
