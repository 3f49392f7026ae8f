"""The Job in which a dry run tests an image or a config, before any Pod of the instance gets it."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.model import Member, one_line
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.pods.state import NO_CAPACITY_REASONS, creation_error, exit_message_of, pod_state_of
from valkeyctl.operations.inputs.change import PreflightInputs
from valkeyctl.operations.steps.pods.jobs import follow_job, temporary_job

#: Seconds to wait for the dry-run Pod: long enough to pull the image without delaying the update too much. Once
#: its container runs, the server has as long again to respond.
DRY_RUN_TIMEOUT_S = 30.0
#: Seconds after which Kubernetes stops the Job. It must outlast both waits, or a hung server would look like a kill.
_JOB_TTL_S = 90
#: Exit codes from this value up mean that the container was killed or its command did not run.
_FIRST_RUNTIME_EXIT_CODE = 125
#: The exit code with which a container reports an unsuitable image. Its output is the reason.
UNSUPPORTED_IMAGE_EXIT_CODE = 64
#: The container runtime's error for an image that lacks the command.
_NO_PROGRAM = re.compile(r'"(?P<program>\w+)": executable file not found')


@dataclass(frozen=True)
class DryRunResult:
    """The result of a dry run. All fields are empty if the container succeeded.

    Attributes:
        refusal: The error message of the container, such as a server's.
        image_problem: Why the image is not supported.
        skip_reason: Why the dry run could not be performed.
        is_unresponsive: The container started, and did not exit in time.
    """

    refusal: str = ""
    image_problem: str = ""
    skip_reason: str = ""
    is_unresponsive: bool = False


def run_in_job(inputs: PreflightInputs, container: Object, description: str, operation: Operation) -> DryRunResult:
    """Run one container in a Job, return the outcome, and delete the Job.

    `container` has the `image`, the `command` and any `env`. `description` names it in the progress line. A Kubernetes
    error is returned in `DryRunResult.skip_reason` instead of raised.
    """
    deadline = Deadline.after(DRY_RUN_TIMEOUT_S)
    poll = Poll(description, deadline, POLL_S, operation)
    spec = _pod(container, inputs.dry_run_placement)
    pod = None
    try:
        with temporary_job(inputs.api, inputs, "dry-run", spec, ttl_s=_JOB_TTL_S) as job:
            for _, pod in follow_job(inputs.api, job, poll, is_temporary=True):
                if pod is not None and (outcome := outcome_of(pod)) is not None:
                    return outcome
                if _is_running(pod):
                    deadline.record(description, Milestone.PODS_STARTED)
            if _is_running(pod):
                return DryRunResult(is_unresponsive=True)
            if pod is None and (cause := creation_error(inputs.api, inputs.namespace, "Job", job["metadata"]["name"])):
                return DryRunResult(skip_reason=cause)
    except KubeError as error:
        return DryRunResult(skip_reason=error.problem)
    reason = "the dry-run Job created no Pod" if pod is None else "the dry-run Pod did not start"
    return DryRunResult(skip_reason=f"{reason} within {DRY_RUN_TIMEOUT_S:.0f} s")


def _is_running(pod: Object | None) -> bool:
    statuses: list[Object] = ((pod or {}).get("status") or {}).get("containerStatuses") or []
    return any(status.get("name") == "dry-run" and "running" in (status.get("state") or {}) for status in statuses)


def outcome_of(pod: Object) -> DryRunResult | None:
    """Return the outcome of a dry-run Pod, or None if it may still produce one. Pure."""
    for container in (pod.get("status") or {}).get("containerStatuses") or []:
        terminated = (container.get("state") or {}).get("terminated")
        if container.get("name") == "dry-run" and terminated:
            code = int(terminated.get("exitCode") or 0)
            output = exit_message_of(str(terminated.get("message") or ""))
            if code == UNSUPPORTED_IMAGE_EXIT_CODE:
                return DryRunResult(image_problem=output or "it has no supported version")
            if missing := _NO_PROGRAM.search(str(terminated.get("message"))):
                return DryRunResult(image_problem=f"it has no {missing['program']}")
            if 0 < code < _FIRST_RUNTIME_EXIT_CODE:
                return DryRunResult(refusal=output or f"the container exited with code {code}")
            return DryRunResult(
                skip_reason=f"the container did not run: {output or terminated.get('reason')}" if code else ""
            )
    states = pod_state_of(Member(0, 0), pod, None)
    if states.stuck or states.reason in NO_CAPACITY_REASONS:
        return DryRunResult(skip_reason=one_line(f"{states.reason}: {states.message}"))
    return None


def _pod(container: Object, placement: Mapping[str, Any]) -> Object:
    """Return a Pod spec that meets the `restricted` Pod Security Standard, with limits in case a quota needs them.

    `placement` holds extra Pod spec fields, so that the Pod is admitted, is scheduled and pulls its image like the
    instance's Pods.
    """
    amounts = {"cpu": "250m", "memory": "128Mi"}
    return {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 1,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": 999,
            "runAsGroup": 999,
            "fsGroup": 999,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        **placement,
        "containers": [
            {
                "name": "dry-run",
                **container,
                "workingDir": "/dry-run",
                "resources": {"requests": amounts, "limits": amounts},
                "securityContext": {
                    "allowPrivilegeEscalation": False,
                    "readOnlyRootFilesystem": True,
                    "capabilities": {"drop": ["ALL"]},
                },
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "volumeMounts": [{"name": "dry-run", "mountPath": "/dry-run"}],
            }
        ],
        "volumes": [{"name": "dry-run", "emptyDir": {"sizeLimit": "64Mi"}}],
    }
