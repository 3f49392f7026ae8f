"""Server settings: an interrupted live change, and a first update with a setting that Valkey rejects."""

from __future__ import annotations

import re
from collections.abc import Callable

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

POLICY = "maxmemory-policy"
INITIAL_CONFIG = {POLICY: "allkeys-lru", "hz": 20}


def pods_of(kube: Kube, namespace: str) -> list[dict[str, object]]:
    return sorted(
        kube.items("pods", namespace, f"app.kubernetes.io/instance={INSTANCE}"), key=lambda pod: pod["metadata"]["name"]
    )


def pod_identities(kube: Kube, namespace: str) -> list[tuple[object, ...]]:
    """Return each Pod's UID, revision, container IDs and restart counts, to detect any restart or replacement."""
    return [
        (
            pod["metadata"]["uid"],
            pod["metadata"]["labels"]["controller-revision-hash"],
            [
                (status["name"], status["containerID"], status["restartCount"])
                for status in (*pod["status"]["initContainerStatuses"], *pod["status"]["containerStatuses"])
            ],
        )
        for pod in pods_of(kube, namespace)
    ]


def config_values(kube: Kube, namespace: str, name: str) -> set[str]:
    """Return the distinct `CONFIG GET` values of a setting across all servers."""
    return {
        probe.command(kube, namespace, str(pod["metadata"]["name"]), f"CONFIG GET {name}").split("\n", 1)[1].strip()
        for pod in pods_of(kube, namespace)
    }


def current_revisions(kube: Kube, namespace: str) -> set[str]:
    sets = kube.items("statefulsets", namespace, f"app.kubernetes.io/instance={INSTANCE}")
    return {str(item["status"]["updateRevision"]) for item in sets}


def test_killed_up_after_configmap_write_is_resumed(shared_cluster: Callable[..., FormedCluster], kube: Kube) -> None:
    formed = shared_cluster(config=INITIAL_CONFIG)
    stack, before = formed.stack, pod_identities(kube, formed.namespace)
    stack.configure({INSTANCE: small(config={POLICY: "volatile-lru"})})
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: re.match(r"end update ConfigMap", mark) is not None)
    running.kill()
    stack.cancel()
    stack.up()
    assert config_values(kube, formed.namespace, POLICY) == {"volatile-lru"}
    assert config_values(kube, formed.namespace, "hz") == {"10"}
    assert pod_identities(kube, formed.namespace) == before
    stack.run("preview", "--expect-no-changes")


def test_first_up_with_rejected_setting_creates_nothing(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=small(replicas=0, config={"locale-collate": "xx_NOWHERE"}))
    failed = stack.up(expect=None)
    assert failed.code != 0
    assert "nothing was written" in failed.output
    assert "Failed to configure LOCALE" in failed.output, "the output quotes the server's error"
    for kind in ("configmaps", "statefulsets", "jobs"):
        left = [item["metadata"]["name"] for item in kube.items(kind, stack.namespace)]
        assert [name for name in left if name.startswith(INSTANCE)] == [], kind
    stack.configure({INSTANCE: small(replicas=0, config={"locale-collate": "C", "tcp-backlog": 100})})
    result = stack.up()
    assert "skipped the config dry run" not in result.output
    assert config_values(kube, stack.namespace, "tcp-backlog") == {"100"}
    probe.assert_ready(kube, stack.namespace, INSTANCE, replicas=0)
