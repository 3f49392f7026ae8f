"""A fake Kubernetes node for the Pods of dry-run Jobs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import parse_qs, urlsplit

from tests.unit.kube.fake_api import FakeApi, Object

JOBS, PODS = "/apis/batch/v1/namespaces/valkey/jobs", "/api/v1/namespaces/valkey/pods"
Status = Callable[[Object], Object]


@dataclass
class DryRunNode:
    """A hook in `fake` that creates the Pod of a Job when a client first lists it.

    Attributes:
        status: Maps the Pod's spec to its status.
        jobs: The Jobs that got a Pod, in order.
    """

    fake: FakeApi
    status: Status
    jobs: list[Object] = field(default_factory=list[Object])

    def __post_init__(self) -> None:
        self.fake.fault = self._on_request

    def _on_request(self, method: str, target: str) -> None:
        parts = urlsplit(target)
        selector = parse_qs(parts.query).get("labelSelector", [""])[0]
        _, has_job_label, job = selector.removesuffix(")").partition("batch.kubernetes.io/job-name in (")
        if method != "GET" or parts.path != PODS or not has_job_label or f"{PODS}/{job}-abcde" in self.fake.objects:
            return
        manifest = self.fake.objects[f"{JOBS}/{job}"]
        self.jobs.append(manifest)
        spec = manifest["spec"]["template"]["spec"]
        metadata = {"labels": {"batch.kubernetes.io/job-name": job}}
        self.fake.put(f"{PODS}/{job}-abcde", {"metadata": metadata, "spec": spec, "status": self.status(spec)})


def ended(code: int, message: str = "", reason: str = "") -> Object:
    """Return the status of a Pod whose only container exited with `code`."""
    terminated = {"exitCode": code, "reason": reason or ("Error" if code else "Completed"), "message": message}
    container = {"name": "dry-run", "state": {"terminated": terminated}}
    return {"phase": "Failed" if code else "Succeeded", "containerStatuses": [container]}
