"""The Job objects that run `valkeyctl.backup`: creation from a CronJob's template, state, Pods and deletion."""

from __future__ import annotations

import copy
import json
from collections.abc import Mapping, Sequence
from enum import Enum
from hashlib import sha256

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.labels import OWNER_ANNOTATION

#: On a Job: a hash of the manifest from which it was created. The API server adds defaults, so specs do not compare.
DIGEST_ANNOTATION = "valkeyctl/job-digest"
#: Seconds after which Kubernetes deletes a finished Job.
FINISHED_TTL_S = 3600
#: The labels that the Job controller puts on its Pods.
_JOB_NAME_LABEL, _JOB_UID_LABEL = "batch.kubernetes.io/job-name", "batch.kubernetes.io/controller-uid"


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
    owner, template = cron_job["metadata"], copy.deepcopy(cron_job["spec"]["jobTemplate"])
    if args is not None:
        main_container(template)["args"] = list(args)
    inherited = {key: value for key, value in (owner.get("annotations") or {}).items() if key == OWNER_ANNOTATION}
    metadata: Object = {
        "name": name,
        "namespace": owner["namespace"],
        "labels": (template.get("metadata") or {}).get("labels") or {},
        "annotations": {**inherited, **(annotations or {})},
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
    """Read the Pods of an existing Job, one per attempt, oldest first. Raises KubeError."""
    metadata = job["metadata"]
    query = {"labelSelector": f"{_JOB_UID_LABEL}={metadata['uid']}"}
    pods = api.items(path_of("v1", "pods", metadata["namespace"]), query)
    return sorted(pods, key=lambda pod: str(pod["metadata"].get("creationTimestamp") or ""))


def unfinished_pods(api: Api, namespace: str, name: str) -> list[str]:
    """Return the names of the Pods that may still run for any Job named `name`, also a deleted one."""
    pods = api.items(path_of("v1", "pods", namespace), {"labelSelector": f"{_JOB_NAME_LABEL}={name}"})
    return [pod["metadata"]["name"] for pod in pods if phase_of(pod) not in ("Succeeded", "Failed")]


def phase_of(pod: Object) -> str:
    """Return the phase of a Pod."""
    return str((pod.get("status") or {}).get("phase") or "Pending")


def container_state(job: Object, pod: Object) -> Object:
    """Return the state of the main container in a Pod of `job`: `waiting`, `running`, `terminated`, or nothing."""
    name, statuses = main_container(job)["name"], (pod.get("status") or {}).get("containerStatuses") or []
    return next((status.get("state") or {} for status in statuses if status.get("name") == name), {})


def delete_job(api: Api, namespace: str, name: str) -> None:
    """Delete a Job. Kubernetes then deletes its Pods. Idempotent. Raises KubeError."""
    api.delete(job_path(namespace, name))
