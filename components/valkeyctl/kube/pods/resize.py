"""The requests that resize a running server Pod, and the kubelet's response (ADR 33).

Functions that take an `Api` are idempotent, and raise KubeError if a request fails.
"""

from collections.abc import Collection
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiForbiddenError, ApiInvalidError, ApiNotFoundError
from valkeyctl.kube.api.objects import Object, annotation_of, condition_of, path_of
from valkeyctl.kube.labels import (
    CONTROLLER_REVISION_LABEL,
    MEMORY_LIMIT_ANNOTATION,
    ONLY_COPY_ANNOTATION,
    REVISION_ANNOTATION,
    SERVER_CONTAINER,
)
from valkeyctl.kube.pods.size import Size, amounts_of, in_whole_bytes, resizing_revision, server_status, size_of
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.workloads import revision_of, template_of


class ResizePhase(Enum):
    """The state of a resize at the kubelet, which retries `NO_ROOM` and `FAILING` ones indefinitely."""

    DONE = auto()
    WAITING = auto()
    NO_ROOM = auto()
    FAILING = auto()


class ResizeStatus(NamedTuple):
    """A phase, and why the Pod does not have its size yet."""

    phase: ResizePhase
    cause: str = ""


def resize_status(pod: Object, size: Size) -> ResizeStatus:
    """Return how far the kubelet has come with giving a Pod this size. Pure."""
    pending = condition_of(pod, "PodResizePending")
    generation = pod["metadata"].get("generation", 0)
    is_about_earlier_request = pending.get("observedGeneration", generation) < generation
    if pending.get("status") == "True" and not is_about_earlier_request:
        return ResizeStatus(ResizePhase.NO_ROOM, f"the Kubernetes node cannot provide it: {pending.get('message')}")
    running = condition_of(pod, "PodResizeInProgress")
    if running.get("reason") == "Error":
        return ResizeStatus(ResizePhase.FAILING, f"the kubelet cannot apply it: {running.get('message')}")
    is_in_force = amounts_of(size).items() <= amounts_of(size_of(server_status(pod))).items()
    if is_in_force and running.get("status") != "True":
        return ResizeStatus(ResizePhase.DONE)
    return ResizeStatus(ResizePhase.WAITING, "the kubelet has not applied it in time")


def request_size(api: Api, pod: PodState, size: Size, *, dry_run: bool = False) -> str:
    """Patch the `resize` subresource. Return why the API server refuses that, or ""."""
    query = "?dryRun=All" if dry_run else ""
    container = {"name": SERVER_CONTAINER, "resources": in_whole_bytes(size)}
    patch = {"metadata": {"uid": pod.uid}, "spec": {"containers": [container]}}
    try:
        api.merge_by_name(f"{_path(pod)}/resize{query}", patch)
    except ApiNotFoundError:
        return "that needs Kubernetes 1.33 or later" if api.find(_path(pod)) else "the Pod was deleted"
    except (ApiForbiddenError, ApiInvalidError, ApiConflictError) as error:
        # Without the name, Pods with the same cause share one line of output.
        return "Kubernetes refuses it: " + error.cause.replace(f' "{pod.pod}"', "")
    return ""


def mark_resizing(api: Api, pod: PodState) -> None:
    """Make a Pod outdated under every template, so that any later update completes or reverts its resize."""
    patch_metadata(api, pod, {"annotations": {REVISION_ANNOTATION: resizing_revision(pod.revision)}})


def mark_resized(api: Api, pod: PodState, workload: Object) -> None:
    """Make a Pod count as created from the current template of its StatefulSet, whose controller has observed that."""
    template = template_of(workload)
    annotations = {
        REVISION_ANNOTATION: revision_of(template),
        ONLY_COPY_ANNOTATION: annotation_of(template, ONLY_COPY_ANNOTATION) or None,
    }
    labels = {CONTROLLER_REVISION_LABEL: workload["status"]["updateRevision"]}
    patch_metadata(api, pod, {"annotations": annotations, "labels": labels})


def announce_memory_limits(api: Api, pods: Collection[PodState]) -> None:
    """Pass the new memory limit to the agents of resized Pods, which then raise `maxmemory` and the buffer limits.

    A shard waits until none of its `pods` is outdated, because its primary could otherwise outgrow a replica.
    """
    unfinished = {pod.member.shard for pod in pods if pod.outdated}
    for pod in pods:
        if pod.unannounced_memory_limit and pod.member.shard not in unfinished:
            patch_metadata(api, pod, {"annotations": {MEMORY_LIMIT_ANNOTATION: str(pod.unannounced_memory_limit)}})


def patch_metadata(api: Api, pod: PodState, metadata: Object) -> None:
    """Patch a Pod unless it has been deleted. Its successor has the current template, and rejects the UID."""
    with suppress(ApiNotFoundError):
        try:
            api.merge(_path(pod), {"metadata": {**metadata, "uid": pod.uid}})
        except ApiConflictError, ApiInvalidError:
            if api.get(_path(pod))["metadata"]["uid"] == pod.uid:
                raise


def _path(pod: PodState) -> str:
    return path_of("v1", "pods", pod.namespace, pod.pod)
