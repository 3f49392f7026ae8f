"""Server settings: live changes without restarts, reverted drift, and settings that Valkey rejects."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from tests.e2e.conftest import Formed
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

POLICY = "maxmemory-policy"
FIRST = {POLICY: "allkeys-lru", "hz": 20}
SHARED = pytest.mark.xdist_group("live_settings")


def pods_of(kube: Kube, namespace: str) -> list[dict[str, object]]:
    return sorted(
        kube.items("pods", namespace, f"app.kubernetes.io/instance={INSTANCE}"), key=lambda pod: pod["metadata"]["name"]
    )


def lives(kube: Kube, namespace: str) -> list[tuple[object, ...]]:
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


def told(kube: Kube, namespace: str, name: str) -> set[str]:
    """Return the distinct `CONFIG GET` values of a setting across all servers."""
    return {
        probe.command(kube, namespace, str(pod["metadata"]["name"]), f"CONFIG GET {name}").split("\n", 1)[1].strip()
        for pod in pods_of(kube, namespace)
    }


def current_revisions(kube: Kube, namespace: str) -> set[str]:
    sets = kube.items("statefulsets", namespace, f"app.kubernetes.io/instance={INSTANCE}")
    return {str(item["status"]["updateRevision"]) for item in sets}


@SHARED
def test_a_changed_setting_is_live_on_every_node_and_no_pod_is_outdated(
    shared: Callable[..., Formed], kube: Kube
) -> None:
    formed = shared(config=FIRST)
    stack, namespace, client = formed.stack, formed.namespace, formed.client
    assert told(kube, namespace, POLICY) == {"allkeys-lru"}
    before, revisions = lives(kube, namespace), current_revisions(kube, namespace)
    assert {str(revision) for _, revision, _ in before} == revisions

    stack.configure({INSTANCE: small(config={POLICY: "volatile-ttl", "cluster-node-timeout": 4000})})
    preview = stack.run("preview", "--diff").output
    # Pulumi pads the keys of a map to align the colons.
    assert re.search(rf'{POLICY}\s*: "allkeys-lru" => "volatile-ttl"', preview), preview
    with client.writing(INSTANCE) as record:
        stack.up()
        # No polling: `pulumi up` must return only after every server has the setting.
        assert told(kube, namespace, POLICY) == {"volatile-ttl"}
        assert told(kube, namespace, "cluster-node-timeout") == {"4000"}
        assert told(kube, namespace, "hz") == {"10"}, "the server's default, where it was taken out"
    assert record.errors == {}
    assert client.lost(INSTANCE, record.acknowledged) == []
    assert lives(kube, namespace) == before, "no Pod and no container was started anew"
    assert current_revisions(kube, namespace) == revisions, "no Pod is outdated"
    stack.run("preview", "--expect-no-changes")

    probe.command(kube, namespace, f"{INSTANCE}-s1-0", f"CONFIG SET {POLICY} noeviction")
    eventually(
        "what was changed by hand is set back", lambda: told(kube, namespace, POLICY) == {"volatile-ttl"}, timeout_s=60
    )


@SHARED
def test_an_up_that_was_killed_when_the_file_was_written_is_finished(shared: Callable[..., Formed], kube: Kube) -> None:
    formed = shared(config=FIRST)
    stack, before = formed.stack, lives(kube, formed.namespace)
    stack.configure({INSTANCE: small(config={POLICY: "volatile-lru"})})
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: re.match(r"end update ConfigMap", mark) is not None)
    running.kill()
    stack.cancel()
    stack.up()
    assert told(kube, formed.namespace, POLICY) == {"volatile-lru"}
    assert told(kube, formed.namespace, "hz") == {"10"}
    assert lives(kube, formed.namespace) == before
    stack.run("preview", "--expect-no-changes")


@SHARED
def test_a_setting_that_the_servers_refuse_is_told_in_their_words_and_in_effect_nowhere(
    shared: Callable[..., Formed], kube: Kube
) -> None:
    formed = shared(config=FIRST)
    stack, namespace = formed.stack, formed.namespace
    stack.up()
    # Schema validation accepts any string here. Only a server can reject an unknown locale.
    stack.configure({INSTANCE: small(config={POLICY: "noeviction", "locale-collate": "xx_NOWHERE"})})
    failed = stack.up(expect=None)
    assert failed.code != 0
    assert "locale-collate" in failed.output
    assert "CONFIG SET failed" in failed.output, "the servers' own words"
    assert told(kube, namespace, POLICY) == {"allkeys-lru"}, "nothing is half applied"
    stack.configure({INSTANCE: small(config={POLICY: "noeviction"})})
    stack.up()
    assert told(kube, namespace, POLICY) == {"noeviction"}
    probe.assert_ready(kube, namespace, INSTANCE)


def test_an_instance_is_not_made_with_a_setting_that_its_server_refuses(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=small(replicas=0, config={"locale-collate": "xx_NOWHERE"}))
    failed = stack.up(expect=None)
    assert failed.code != 0
    assert "nothing was written" in failed.output
    assert "Failed to configure LOCALE" in failed.output, "the server's own words"
    for kind in ("configmaps", "statefulsets", "jobs"):
        left = [item["metadata"]["name"] for item in kube.items(kind, stack.namespace)]
        assert [name for name in left if name.startswith(INSTANCE)] == [], kind
    stack.configure({INSTANCE: small(replicas=0, config={"locale-collate": "C", "tcp-backlog": 100})})
    result = stack.up()
    assert "skipped the config dry run" not in result.output
    assert told(kube, stack.namespace, "tcp-backlog") == {"100"}
    probe.assert_ready(kube, stack.namespace, INSTANCE, replicas=0)
