"""Trial Pods, which show whether Kubernetes can provide a member or a volume before an update relies on it (ADR 32).

Jobs with idle Pods stand in for the members, so a failure changes nothing, and Kubernetes cleans up after a killed run.
Functions that send requests raise KubeError.
"""

import json
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import AddedMetadata, Object
from valkeyctl.kube.labels import DATA_VOLUME, SHARD_LABEL
from valkeyctl.kube.pods.diagnosis import Rejection, rejection_of
from valkeyctl.kube.pods.state import creation_error, pod_state_of
from valkeyctl.kube.pods.workloads import name_of, template_of
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.inputs.change import PreflightInputs
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.instance import PodTemplate
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.steps.pods.jobs import follow_job, pods_of, temporary_job
from valkeyctl.operations.steps.pods.watch import stuck_timeout_s

_CLEANUP_TIMEOUT_S = 20.0
#: The fields of a Pod spec that decide whether it is admitted, and which Kubernetes nodes it may use.
_ADMISSION_FIELDS = ("securityContext", "imagePullSecrets", "nodeSelector", "tolerations", "affinity")
_SMALL = {"cpu": "50m", "memory": "32Mi"}


@dataclass(frozen=True)
class TrialPod:
    """An idle Pod. `subject` is what it stands for, and `remedy` what to do if it cannot start."""

    subject: str
    pod: Object
    remedy: str


def trial_inputs(ref: InstanceRef, workload: Object, timeout_s: float) -> PreflightInputs:
    """Return the inputs of `run_at_once` for trial Pods after `Preflight`, when the `workload` has its template."""
    templates = (PodTemplate(name_of(workload), "", template_of(workload)),)
    return PreflightInputs(**vars(ref), pod_templates=templates, timeout_s=timeout_s)


def volume_pod(spec: Object, storage: Storage, added: AddedMetadata | None) -> Object:
    """Return a small Pod with a volume of `storage`, for the Kubernetes nodes that the Pod `spec` may use."""
    main = spec["containers"][0]
    container = {
        **{key: main[key] for key in ("image", "imagePullPolicy", "securityContext") if key in main},
        "name": "trial",
        "command": ["sh", "-c", "trap exit TERM; sleep 86400 & wait"],
        "resources": {"requests": _SMALL, "limits": _SMALL},
    }
    pod: Object = {
        **{key: spec[key] for key in _ADMISSION_FIELDS if key in spec},
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": 1,
        "containers": [container],
    }
    # It replaces no member, so the rules that keep members apart would only take away its room.
    pod["affinity"] = {key: value for key, value in pod.get("affinity", {}).items() if key == "nodeAffinity"}
    if storage.size:
        container["volumeMounts"] = [{"name": DATA_VOLUME, "mountPath": "/data"}]
        claim = {"metadata": added or {}, "spec": storage.claim_spec()}
        pod["volumes"] = [{"name": DATA_VOLUME, "ephemeral": {"volumeClaimTemplate": claim}}]
    return pod


def replica_pod(spec: Object, shard: int, storage: Storage, added: AddedMetadata | None) -> Object:
    """Return a Pod with the resources and scheduling rules of a member of `shard`. `spec` is that of shard 0."""
    pod = volume_pod(spec, storage, added)
    sidecars = (item for item in spec.get("initContainers") or () if item.get("restartPolicy") == "Always")
    rules = {key: spec[key] for key in ("affinity", "topologySpreadConstraints", "priorityClassName") if key in spec}
    return {
        **pod,
        **json.loads(json.dumps(rules).replace(f'"{SHARD_LABEL}": "0"', f'"{SHARD_LABEL}": "{shard}"')),
        "containers": [
            {**pod["containers"][0], "name": item["name"], "resources": item.get("resources") or {}}
            for item in (*spec["containers"], *sidecars)
        ],
    }


def run_at_once(trial_pods: Sequence[TrialPod], new: PreflightInputs, engine: Engine) -> None:
    """Start all trial Pods, and delete them again.

    Raises ChangeRefusedError if one cannot start within `new.timeout_s`. Only warns if Jobs are not allowed.
    """
    api = new.retrying_api
    ttl_s = int(new.timeout_s + _CLEANUP_TIMEOUT_S)
    jobs: list[Object] = []
    try:
        with ExitStack() as stack:
            for trial in trial_pods:
                job = temporary_job(api, new, "trial", trial.pod, ttl_s=ttl_s)
                jobs.append(stack.enter_context(job))
            poll = Poll("the trial Pods", Deadline.after(new.timeout_s), POLL_S, engine)
            for trial, job in zip(trial_pods, jobs, strict=True):
                _await_start(api, job, trial, new, poll)
    except ApiForbiddenError as error:
        engine.warn(f"skipped the trial of {trial_pods[0].subject}: {error.cause}")
    # The members need the room and the quota of these Pods.
    poll = Poll("the trial Pods to stop", _CLEANUP_TIMEOUT_S, POLL_S, engine)
    poll.until(lambda: not any(pods_of(api, job) for job in jobs))


def _await_start(api: Api, job: Object, trial: TrialPod, new: PreflightInputs, poll: Poll) -> None:
    started_at = time.monotonic()
    cause = ""
    for _, found in follow_job(api, job, poll, is_temporary=True):
        if found is None:
            cause = creation_error(api, new.namespace, "Job", job["metadata"]["name"])
            if rejection_of(cause) is Rejection.QUOTA_FULL:
                break
            if cause:
                raise ApiForbiddenError("admission rejects the trial Pod", cause=cause)
        elif (pod := pod_state_of(Member(0, 0), found, None)).started:
            return
        else:
            cause = f"{pod.reason}: {pod.message}" if pod.reason else ""
            if pod.phase == "Failed" or (pod.stuck and time.monotonic() - started_at >= stuck_timeout_s(pod)):
                break
        poll.description = f"a Pod that tries out {trial.subject}" + (f" ({cause})" if cause else "")
    raise ChangeRefusedError(
        f"Kubernetes cannot provide {trial.subject}; nothing was changed",
        where=new.instance,
        cause=cause or f"the trial Pod did not start within {new.timeout_s:.0f} s",
        remedy=trial.remedy,
    )
