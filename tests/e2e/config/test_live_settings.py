"""Server settings: live changes without restarts, reverted drift, and settings that Valkey rejects."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

POLICY = "maxmemory-policy"
INITIAL_CONFIG = {POLICY: "allkeys-lru", "hz": 20}
SHARED = pytest.mark.xdist_group("live_settings")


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


@SHARED
def test_changed_setting_applies_live_without_restart(shared_cluster: Callable[..., FormedCluster], kube: Kube) -> None:
    formed = shared_cluster(config=INITIAL_CONFIG)
    stack, namespace, client = formed.stack, formed.namespace, formed.client
    assert config_values(kube, namespace, POLICY) == {"allkeys-lru"}
    before, revisions = pod_identities(kube, namespace), current_revisions(kube, namespace)
    assert {str(revision) for _, revision, _ in before} == revisions

    stack.configure({INSTANCE: small(config={POLICY: "volatile-ttl", "cluster-node-timeout": 4000})})
    preview = stack.run("preview", "--diff").output
    # Pulumi pads the keys of a map to align the colons.
    assert re.search(rf'{POLICY}\s*: "allkeys-lru" => "volatile-ttl"', preview), preview
    with client.writing(INSTANCE) as record:
        stack.up()
        # No polling: `pulumi up` must return only after every server has the setting.
        assert config_values(kube, namespace, POLICY) == {"volatile-ttl"}
        assert config_values(kube, namespace, "cluster-node-timeout") == {"4000"}
        assert config_values(kube, namespace, "hz") == {"10"}, "a removed directive returns to its default"
    assert record.errors == {}
    assert client.lost(INSTANCE, record.acknowledged) == []
    assert pod_identities(kube, namespace) == before, "no Pod or container restarted"
    assert current_revisions(kube, namespace) == revisions, "no Pod is outdated"
    stack.run("preview", "--expect-no-changes")

    probe.command(kube, namespace, f"{INSTANCE}-s1-0", f"CONFIG SET {POLICY} noeviction")
    eventually(
        "the manual CONFIG SET is reverted",
        lambda: config_values(kube, namespace, POLICY) == {"volatile-ttl"},
        timeout_s=60,
    )


@SHARED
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


@SHARED
def test_rejected_setting_is_reported_and_not_applied(shared_cluster: Callable[..., FormedCluster], kube: Kube) -> None:
    formed = shared_cluster(config=INITIAL_CONFIG)
    stack, namespace = formed.stack, formed.namespace
    stack.up()
    # Schema validation accepts any string here. Only a server can reject an unknown locale.
    stack.configure({INSTANCE: small(config={POLICY: "noeviction", "locale-collate": "xx_NOWHERE"})})
    failed = stack.up(expect=None)
    assert failed.code != 0
    assert "locale-collate" in failed.output
    assert "CONFIG SET failed" in failed.output, "the output quotes the server's error"
    assert config_values(kube, namespace, POLICY) == {"allkeys-lru"}, "the valid directive is not applied either"
    stack.configure({INSTANCE: small(config={POLICY: "noeviction"})})
    stack.up()
    assert config_values(kube, namespace, POLICY) == {"noeviction"}
    probe.assert_ready(kube, namespace, INSTANCE)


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
