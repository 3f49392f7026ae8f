"""Constants and helpers for the tests of rolling updates."""

import re

from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Result
from tests.e2e.harness.sandbox import INSTANCE

# The timeout for a rollout of six Pods while other tests share the CPUs.
ROLLOUT_TIMEOUT_S = 400
#: For the `up` that repairs a stuck rollout while other tests share the CPUs. `bench/` measures the promised 60 s.
REPAIR_TIMEOUT_S = 120
MISSING_IMAGE = "valkey/valkey:9.1.987"
MORE_MEMORY = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "72Mi"}}


def uids(kube: Kube, namespace: str) -> dict[str, str]:
    pods = kube.items("pods", namespace, f"app.kubernetes.io/instance={INSTANCE}")
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}


def steps(done: Result) -> list[str]:
    """Return the rollout steps in the output, in order and without the duplicates in Pulumi's final summary."""
    pattern = r"s\d+-\d+: (?:replaced Pod|switch over from s\d+-\d+)"
    return list(dict.fromkeys(re.findall(pattern, done.output)))
