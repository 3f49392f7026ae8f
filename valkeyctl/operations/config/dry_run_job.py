"""The dry-run Job, which starts a server with the given directives and stops it again."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.model import Member, one_line
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.pods.state import NO_CAPACITY_REASONS, exit_message_of, pod_state_of
from valkeyctl.operations.change import PreflightInputs
from valkeyctl.operations.pods.jobs import follow_job, temporary_job

#: Seconds to wait for the dry-run Pod: long enough to pull the image without delaying the update too much.
DRY_RUN_TIMEOUT_S = 30.0
_POLL_S = 0.15
#: Exit codes from this value up mean that the container was killed or its command did not run.
_FIRST_RUNTIME_EXIT_CODE = 125
_UNSUPPORTED_IMAGE_EXIT_CODE = 64
#: The container runtime's error for an image without a shell.
_NO_SHELL = '"sh": executable file not found'
#: After the checks of the image, the container's exit code is the server's own. The server exits with an error if it
#: rejects the file, and otherwise on `SHUTDOWN NOSAVE`. It listens only on a Unix socket, so no client can reach it.
_SCRIPT = f"""unsupported() {{ echo "$1"; exit {_UNSUPPORTED_IMAGE_EXIT_CODE}; }}
for program in valkey-server valkey-cli; do command -v $program >/dev/null || unsupported "it has no $program"; done
version=$(valkey-server --version) version=${{version#* v=}}
case $version in [0-7].*) unsupported "its server has version ${{version%% *}}" ;; esac
printf '%s' "$SETTINGS" >valkey.conf
printf '%s' "$USERS" >users.acl
(while kill -0 $$ && ! valkey-cli -s ./socket shutdown nosave; do sleep 0.1; done) >/dev/null 2>&1 &
exec valkey-server valkey.conf --port 0 --unixsocket ./socket --aclfile users.acl
"""
#: The server's report of the first invalid line in the ACL file.
ACL_ERROR = re.compile(r"users\.acl:(?P<line>\d+): (?P<cause>.*?)\s*(users\.acl:\d+:|WARNING: |$)")


@dataclass(frozen=True)
class DryRunResult:
    """The result of a dry run. All fields are "" if the server started.

    Attributes:
        refusal: The server's error message.
        image_problem: Why the image is not a supported Valkey.
        skip_reason: Why the dry run could not be performed.
    """

    refusal: str = ""
    image_problem: str = ""
    skip_reason: str = ""


def run_dry_run_job(inputs: PreflightInputs, image: str, text: str, acl: str, operation: Operation) -> DryRunResult:
    """Start an empty, isolated server in a Job, return the outcome, and delete the Job.

    The server runs `image` with `text` as its `valkey.conf`, and `acl` as its ACL file. A Kubernetes error is returned
    in `DryRunResult.skip_reason` instead of raised.
    """
    poll = Poll(f"a temporary server with image {image} to test the config", DRY_RUN_TIMEOUT_S, _POLL_S, operation)
    pod = None
    try:
        with temporary_job(inputs.api, inputs, "dry-run", _pod(image, text, acl, inputs.dry_run_placement)) as job:
            for _, pod in follow_job(inputs.api, job, poll, is_temporary=True):
                if pod is not None and (outcome := outcome_of(pod)) is not None:
                    return outcome
    except KubeError as error:
        return DryRunResult(skip_reason=error.problem)
    reason = "the dry-run Job created no Pod" if pod is None else "the dry-run Pod did not start"
    return DryRunResult(skip_reason=f"{reason} within {DRY_RUN_TIMEOUT_S:.0f} s")


def outcome_of(pod: Object) -> DryRunResult | None:
    """Return the outcome of a dry-run Pod, or None if it may still produce one. Pure."""
    for container in (pod.get("status") or {}).get("containerStatuses") or []:
        terminated = (container.get("state") or {}).get("terminated")
        if container.get("name") == "dry-run" and terminated:
            code, output = int(terminated.get("exitCode") or 0), exit_message_of(str(terminated.get("message") or ""))
            if code == _UNSUPPORTED_IMAGE_EXIT_CODE:
                return DryRunResult(image_problem=output or "it has no supported valkey-server")
            if _NO_SHELL in str(terminated.get("message")):
                return DryRunResult(image_problem="it has no sh")
            if 0 < code < _FIRST_RUNTIME_EXIT_CODE:
                return DryRunResult(refusal=output or f"the server exited with code {code}")
            return DryRunResult(
                skip_reason=f"the server did not run: {output or terminated.get('reason')}" if code else ""
            )
    states = pod_state_of(Member(0, 0), pod, None)
    if states.stuck or states.reason in NO_CAPACITY_REASONS:
        return DryRunResult(skip_reason=one_line(f"{states.reason}: {states.message}"))
    return None


def _pod(image: str, text: str, acl: str, placement: Mapping[str, Any]) -> Object:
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
                "image": image,
                "command": ["sh", "-c", _escape_dollars(_SCRIPT)],
                "workingDir": "/dry-run",
                "env": [
                    {"name": "SETTINGS", "value": _escape_dollars(text)},
                    {"name": "USERS", "value": _escape_dollars(acl)},
                ],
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


def _escape_dollars(text: str) -> str:
    """Escape `$` as `$$`, because Kubernetes expands `$` references in commands and environment values."""
    return text.replace("$", "$$")
