"""Diagnosis of Jobs: why a Pod cannot start, why a Job failed, and how to fix it."""

import re
from dataclasses import dataclass

from valkeyctl.backup.report import RecordType, parse_record
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member, one_line
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import JOB_CONTAINER, RCLONE_CONTAINER, SCRATCH_CONTAINER
from valkeyctl.kube.pods.state import NODE_LOST, PodState, pod_state_of
from valkeyctl.operations.steps.pods.jobs import JobState, container_state, job_condition, phase_of
lazy from valkeyctl.kube.pods.diagnosis import IMAGE_REASONS, Rejection, rejection_of
lazy from valkeyctl.operations.steps.pods.watch import stuck_timeout_s

#: Seconds for which a Pod may lack a node or a volume. An autoscaler needs minutes to add a node.
CAPACITY_TIMEOUT_S = 300.0
#: Seconds for which a Secret, ConfigMap or PVC may be missing. The same `pulumi up` may still be creating it.
MISSING_OBJECT_TIMEOUT_S = 20.0
#: How the scheduler and the kubelet report a missing object. They have no code for it.
_MISSING_OBJECT = re.compile(r'(secret|configmap|persistentvolumeclaim) "[^"]+" not found|non-existent secret key')
_VOLUME_REASONS = ("FailedMount", "FailedAttachVolume")
_MAX_MESSAGE_LENGTH = 300


class JobError(ValkeyctlError):
    """The base class of the errors of a Job."""


class JobStartError(JobError):
    """The Job's Pod cannot be created, scheduled or started."""


class JobStalledError(JobError):
    """The Job has stopped making progress."""


class JobFailedError(JobError):
    """The Job reported an error, or was killed or deleted."""


@dataclass(frozen=True)
class StartProblem:
    """The reason why a Job's Pod does not run. The problem may clear within `timeout_s` seconds."""

    cause: str
    remedy: str
    timeout_s: float


def start_problem(api: Api, job: Object, pod: Object | None, spec_key: str) -> StartProblem | None:
    """Return what keeps a Job's Pod from running, or None if Kubernetes reports no problem. Read-only.

    Args:
        pod: The Job's current Pod, or None if it has none.
        spec_key: The key of the instance's spec that configures the Job, for the remedy.

    Raises:
        KubeError: A request failed.
    """
    if pod is None:
        rejected = _last_event(api, job, "FailedCreate")
        return _rejection(job, rejected, spec_key) if rejected else None
    state = _state_of(pod)
    if state.stuck:
        cause = f"container {state.container}: {state.reason}: {state.message}"
        return StartProblem(cause, _container_remedy(state, spec_key), stuck_timeout_s(state))
    if state.reason == NODE_LOST:
        return StartProblem(state.message, f"Restore node {state.node}, or delete it.", CAPACITY_TIMEOUT_S)
    return _pending_problem(api, pod, state, spec_key) if phase_of(pod) == "Pending" else None


def _pending_problem(api: Api, pod: Object, state: PodState, spec_key: str) -> StartProblem | None:
    """Return why a Pod lacks a node or a volume, or None if it does not."""
    cause = _last_event(api, pod, *_VOLUME_REASONS) if state.scheduled and _has_no_sandbox(pod) else state.message
    if _MISSING_OBJECT.search(cause):
        return StartProblem(cause, _missing_object_remedy(state, spec_key), MISSING_OBJECT_TIMEOUT_S)
    if not cause or (state.scheduled and state.reason):
        return None  # An init container that failed ends the Pod, and the Job controller decides on a retry.
    remedy = (
        "Check the Job's volumes. Only one node at a time can mount a ReadWriteOnce PVC."
        if state.scheduled
        else f"Add node capacity, lower `{spec_key}.resources`, or check `scheduling` and the Job's PVC."
    )
    return StartProblem(cause, remedy, CAPACITY_TIMEOUT_S)


def failure_of(job: Object, pod: Object | None, action: str, spec_key: str) -> JobFailedError:
    """Return the error of a failed Job, given its last Pod if that still exists. Pure.

    `action` names the Job's work, such as "the backup".
    """
    namespace = job["metadata"]["namespace"]
    name = job["metadata"]["name"]
    what = f"{action} failed"
    condition = job_condition(job, JobState.FAILED) or {}
    if condition.get("reason") == "DeadlineExceeded":
        cause = f"Job {name} did not finish within {job['spec'].get('activeDeadlineSeconds')} s"
        return JobFailedError(what, cause=cause, remedy=f"Raise `{spec_key}.timeoutSeconds` if it needs more time.")
    if pod is None:
        cause = f"Job {name}: {condition.get('message') or 'its Pod was deleted'}"
        return JobFailedError(what, cause=cause, remedy=f"See `kubectl -n {namespace} describe job {name}`.")
    record = parse_record(termination_message(job, pod))
    if record is not None and record.type is RecordType.ERROR:
        error = record.error
        cause = f"{error.where}: {error.problem}" if error.where else error.problem
        return JobFailedError(what, cause=cause, remedy=error.remedy)
    state = _state_of(pod)
    status = pod.get("status") or {}
    if status.get("reason"):  # Such as an eviction, which also kills the containers.
        cause = f"Pod {state.pod}: {status['reason']}: {_one_line(status.get('message'))}"
        return JobFailedError(what, cause=cause, remedy=f"See `kubectl -n {namespace} describe pod {state.pod}`.")
    cause = f"container {state.container} of Pod {state.pod} {state.message}" if state.container else state.message
    return JobFailedError(what, cause=cause, remedy=_container_remedy(state, spec_key))


def termination_message(job: Object, pod: Object) -> str:
    """Return the termination message of the main container, or "" if it has none."""
    return str((container_state(job, pod).get("terminated") or {}).get("message") or "")


def _state_of(pod: Object) -> PodState:
    # The states of a Job's Pod and of a server Pod differ only in the member, which is not used here.
    return pod_state_of(Member(0, 0), pod, None)


def _has_no_sandbox(pod: Object) -> bool:
    """Return whether the kubelet may still be mounting volumes. Afterward, Events about them are outdated."""
    return not (pod.get("status") or {}).get("podIP")


def _rejection(job: Object, message: str, spec_key: str) -> StartProblem:
    namespace = job["metadata"]["namespace"]
    remedies = {
        Rejection.QUOTA_FULL: f"Raise the quota (`kubectl -n {namespace} describe quota`), or lower "
        f"`{spec_key}.resources`.",
        Rejection.QUOTA_REQUIREMENT: f"Set what the quota requires in `{spec_key}.resources`.",
        Rejection.POD_SECURITY: "Correct `podSecurityContext`.",
        Rejection.NO_PRIORITY_CLASS: "Create the PriorityClass, or correct `scheduling.priorityClassName`.",
        Rejection.NO_SERVICE_ACCOUNT: "Run `pulumi up --refresh` to restore the ServiceAccount.",
    }
    rejection = rejection_of(message)
    state = PodState(Member(0, 0), "", "Absent", reason="FailedCreate", message=message)
    return StartProblem(message, remedies[rejection] if rejection else "", stuck_timeout_s(state))


def _container_remedy(state: PodState, spec_key: str) -> str:
    if state.reason in IMAGE_REASONS:
        keys = {JOB_CONTAINER: "agent.image", SCRATCH_CONTAINER: "image", RCLONE_CONTAINER: f"{spec_key}.rcloneImage"}
        key = keys.get(state.container, f"{spec_key}.initContainers[{state.container}].image")
        return f"Check `{key}`: {state.image} (the name, the tag, and that the nodes can reach the registry)."
    if state.reason == "CreateContainerConfigError":
        return _missing_object_remedy(state, spec_key)
    if state.out_of_memory:
        key = "resources" if state.container == SCRATCH_CONTAINER else f"{spec_key}.resources"
        return f"Raise the memory limit in `{key}.limits`."
    return f"Check the log: `kubectl -n {state.namespace} logs {state.pod} --all-containers`."


def _missing_object_remedy(state: PodState, spec_key: str) -> str:
    return f"Create the missing object or key in namespace {state.namespace}, or correct its name under `{spec_key}`."


def _last_event(api: Api, involved: Object, *reasons: str) -> str:
    """Return the message of the object's latest Event with one of `reasons`, or "" if none can be read."""
    metadata = involved["metadata"]
    query = {"fieldSelector": f"involvedObject.uid={metadata['uid']}"}
    try:
        events = api.items(path_of("v1", "events", metadata["namespace"]), query)
    except ApiForbiddenError:
        return ""
    matching = [event for event in events if event.get("reason") in reasons]
    latest = max(matching, key=lambda event: str(event.get("lastTimestamp") or ""), default={})
    return _one_line(latest.get("message"))


def _one_line(text: object) -> str:
    return one_line(str(text or ""), _MAX_MESSAGE_LENGTH)
