"""A fake Kubernetes node for the Pods of dry-run Jobs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import parse_qs, urlsplit

from tests.unit.kube.fake_api import FakeApi, Object

JOBS, PODS = "/apis/batch/v1/namespaces/valkey/jobs", "/api/v1/namespaces/valkey/pods"
Status = Callable[[Object], Object]


@dataclass
class TrialNode:
    """Takes part in `fake`: who asks for the Pod of a Job finds one, with the status that `status` makes of its spec.

    `jobs`: the Jobs that there were, in their order.
    """

    fake: FakeApi
    status: Status
    jobs: list[Object] = field(default_factory=list[Object])

    def __post_init__(self) -> None:
        self.fake.fault = self._hear

    def _hear(self, method: str, target: str) -> None:
        parts = urlsplit(target)
        selector = parse_qs(parts.query).get("labelSelector", [""])[0]
        _, named, job = selector.partition("batch.kubernetes.io/job-name=")
        if method != "GET" or parts.path != PODS or not named or f"{PODS}/{job}-abcde" in self.fake.objects:
            return
        made = self.fake.objects[f"{JOBS}/{job}"]
        self.jobs.append(made)
        spec = made["spec"]["template"]["spec"]
        metadata = {"labels": {"batch.kubernetes.io/job-name": job}}
        self.fake.put(f"{PODS}/{job}-abcde", {"metadata": metadata, "spec": spec, "status": self.status(spec)})


def ended(code: int, message: str = "", reason: str = "") -> Object:
    """The status of a Pod whose one container has ended."""
    told = {"exitCode": code, "reason": reason or ("Error" if code else "Completed"), "message": message}
    container = {"name": "trial", "state": {"terminated": told}}
    return {"phase": "Failed" if code else "Succeeded", "containerStatuses": [container]}
