"""Jobs: their creation from a CronJob's template or for a short test, their state, their Pods and their deletion."""

import copy
import json
import secrets
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import Enum
from hashlib import sha256

from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, path_of, terminating, with_added
from valkeyctl.kube.labels import (
    JOB_NAME_LABEL,
    NAME_LABEL,
    NO_MESH_ANNOTATIONS,
    NO_MESH_LABELS,
    OWNER_ANNOTATION,
    instance_labels,
)
lazy from valkeyctl.operations.inputs.change import PreflightInputs

#: On a Job: a hash of the manifest from which it was created. The API server adds defaults, so specs do not compare.
DIGEST_ANNOTATION = "valkeyctl/job-digest"
#: Seconds after which Kubernetes deletes a finished Job.
FINISHED_TTL_S = 3600
#: Seconds after which Kubernetes stops an abandoned temporary Job, and after which it deletes a finished one.
_TEMPORARY_TTL_S = 60
#: The label by which the Job controller selects its Pods.
_JOB_UID_LABEL = "batch.kubernetes.io/controller-uid"


class JobState(Enum):
    """The state of a Job. A Job whose Pod has not started yet is running too."""

    RUNNING = "Running"
    SUCCEEDED = "Complete"
    FAILED = "Failed"


def job_path(namespace: str, name: str | None = None) -> str:
    """Return the API path of a Job, or of the namespace's Jobs."""
    return path_of("batch/v1", "jobs", namespace, name)


def read_template(api: Api, namespace: str, name: str) -> Object | None:
    """Read the CronJob `name`, which serves as a Job template. Returns None if there is none. Raises KubeError."""
    return api.find(path_of("batch/v1", "cronjobs", namespace, name))


def job_from(
    cron_job: Object,
    name: str,
    args: Sequence[str] | None = None,
    *,
    annotations: Mapping[str, str] | None = None,
) -> Object:
    """Return the manifest of a Job made from a CronJob's template, like `kubectl create job --from`. Pure.

    The CronJob owns the Job, so the Job is deleted with the instance. The CronJob is not its controller, which would
    report an unexpected Job and count it toward the history limits.

    Args:
        args: The subcommand and its arguments, or None to keep those of the template.
        annotations: Additional annotations of the Job. They count for `is_same_job`.
    """
    owner = cron_job["metadata"]
    template = copy.deepcopy(cron_job["spec"]["jobTemplate"])
    if args is not None:
        main_container(template)["args"] = list(args)
    inherited = {key: value for key, value in (owner.get("annotations") or {}).items() if key == OWNER_ANNOTATION}
    declared: Object = template.get("metadata") or {}
    metadata: Object = {
        "name": name,
        "namespace": owner["namespace"],
        "labels": declared.get("labels") or {},
        "annotations": {**(declared.get("annotations") or {}), **inherited, **(annotations or {})},
        "ownerReferences": [{"apiVersion": "batch/v1", "kind": "CronJob", "name": owner["name"], "uid": owner["uid"]}],
    }
    spec = {**template["spec"], "ttlSecondsAfterFinished": FINISHED_TTL_S}
    job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}
    metadata["annotations"][DIGEST_ANNOTATION] = sha256(json.dumps(job, sort_keys=True).encode()).hexdigest()[:16]
    return job


def main_container(job: Object) -> Object:
    """Return the container of a Job or Job template that runs the subcommand. The others are init containers."""
    return job["spec"]["template"]["spec"]["containers"][0]


def is_same_job(existing: Object, job: Object) -> bool:
    """Return whether `existing` was created from the manifest `job`, and is not being deleted."""
    digest = (existing["metadata"].get("annotations") or {}).get(DIGEST_ANNOTATION)
    return digest == job["metadata"]["annotations"][DIGEST_ANNOTATION] and not terminating(existing)


def job_state(job: Object) -> JobState:
    """Return the state of a Job according to its conditions."""
    finished = (state for state in (JobState.SUCCEEDED, JobState.FAILED) if job_condition(job, state))
    return next(finished, JobState.RUNNING)


def job_condition(job: Object, state: JobState) -> Object | None:
    """Return the Job's condition for a final state, if it is true."""
    conditions = (job.get("status") or {}).get("conditions") or []
    return next((one for one in conditions if one.get("type") == state.value and one.get("status") == "True"), None)


def pods_of(api: Api, job: Object) -> list[Object]:
    """Read the Pods of a Job that was created, one per attempt, oldest first. Raises KubeError."""
    metadata = job["metadata"]
    query = {"labelSelector": f"{_JOB_UID_LABEL}={metadata['uid']}"}
    pods = api.items(path_of("v1", "pods", metadata["namespace"]), query)
    return sorted(pods, key=lambda pod: str(pod["metadata"].get("creationTimestamp") or ""))


def unfinished_pods(api: Api, namespace: str, name: str) -> list[str]:
    """Return the names of the Pods that may still run for any Job named `name`, also a deleted one."""
    pods = api.items(path_of("v1", "pods", namespace), {"labelSelector": f"{JOB_NAME_LABEL}={name}"})
    return [pod["metadata"]["name"] for pod in pods if phase_of(pod) not in ("Succeeded", "Failed")]


def phase_of(pod: Object) -> str:
    """Return the phase of a Pod."""
    return str((pod.get("status") or {}).get("phase") or "Pending")


def container_state(job: Object, pod: Object) -> Object:
    """Return the state of the main container in a Pod of `job`: `waiting`, `running`, `terminated`, or nothing."""
    name = main_container(job)["name"]
    statuses = (pod.get("status") or {}).get("containerStatuses") or []
    return next((status.get("state") or {} for status in statuses if status.get("name") == name), {})


def delete_job(api: Api, namespace: str, name: str) -> None:
    """Delete a Job. Kubernetes then deletes its Pods. Idempotent. Raises KubeError."""
    api.delete(job_path(namespace, name))


def follow_job(
    api: Api, started: Object, poll: Poll, *, is_temporary: bool = False
) -> Iterator[tuple[Object | None, Object | None]]:
    """Yield a Job and its latest Pod at each attempt of `poll`. Each is None if it does not exist. Raises KubeError.

    The Job is read first, so the Pod is never older than the Job's conditions. A Job that `is_temporary` is not read
    again, because a deployer without backups may only create and delete Jobs.
    """
    metadata = started["metadata"]
    for _ in poll:
        job = started if is_temporary else api.find(job_path(metadata["namespace"], metadata["name"]))
        if job is None or job["metadata"]["uid"] != metadata["uid"]:
            yield None, None
        else:
            yield job, next(reversed(pods_of(api, job)), None)


@contextmanager
def temporary_job(
    api: Api, inputs: PreflightInputs, purpose: str, pod: Object, *, ttl_s: int = _TEMPORARY_TTL_S
) -> Generator[Object]:
    """Create a Job that runs the Pod spec `pod` for a test, and delete it at the end of the block. Raises KubeError.

    Jobs are used instead of bare Pods so that Kubernetes cleans up after `ttl_s` seconds if the update is killed. The
    Pod has the added metadata of `api`, and the instance's `podLabels`.
    """
    name = f"{inputs.instance}-{purpose}-{secrets.token_hex(3)}"
    # A different name label keeps the instance's Services, PodDisruptionBudget and NetworkPolicy from selecting it.
    labels = {**instance_labels(inputs.instance, "dry-run"), NAME_LABEL: "valkey-dry-run"}
    metadata = {"labels": {**inputs.pod_labels, **labels, **NO_MESH_LABELS}, "annotations": NO_MESH_ANNOTATIONS}
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "labels": labels, "annotations": {OWNER_ANNOTATION: inputs.owner}},
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": ttl_s,
            "ttlSecondsAfterFinished": _TEMPORARY_TTL_S,
            "template": {"metadata": with_added(metadata, api.added_metadata), "spec": pod},
        },
    }
    created = api.create(job_path(inputs.namespace), job)
    try:
        yield created
    finally:
        with suppress(KubeError):  # The Job's deadline and TTL remove it otherwise.
            delete_job(api, inputs.namespace, name)
