"""The lifecycle of replication groups without data loss: upgrade, scaling, pause, topology change and Sentinels."""

import json
import re

import pytest

from tests.e2e.harness import dataset_probe
from tests.e2e.harness.both import make_both
from tests.e2e.harness.client import service
from tests.e2e.harness.dataset import (
    FAILOVER,
    RECOVERY_TIMEOUT_S,
    REPLICA,
    STEADY_MS,
    Dataset,
    make,
    small,
    uids,
    watching,
)
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

VOLUMES = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}}

pytestmark = pytest.mark.timeout(900)


def objects(kube: Kube, namespace: str) -> dict[str, str]:
    """Return the UIDs of the instances' StatefulSets, PVCs and Services, excluding those of Sentinels."""
    kinds = ("statefulsets", "persistentvolumeclaims", "services")
    found = {
        f"{kind}/{item['metadata']['name']}": item["metadata"]["uid"]
        for kind in kinds
        for item in kube.items(kind, namespace, "app.kubernetes.io/managed-by=pulumi")
    }
    return {name: uid for name, uid in found.items() if "-sentinel" not in name}


# --- Rolling updates ---


def test_an_upgrade_replaces_every_pod_and_loses_nothing(sandbox: Sandbox) -> None:
    both = make_both(sandbox, version="8.1")
    first = both.ready()
    both.write(1000)
    both.configure(version="9.1")
    both.previewed(r"replace Pods: .*, then switch over from (?P<former>s0-\d) to s0-\d, then (?P=former)")
    with both.writing():
        result = both.configured(version="9.1")
        second = both.ready()
    both.assert_nothing_lost()
    for name, before in first.items():
        assert uids(before).isdisjoint(uids(second[name]))
        assert {server.version[:4] for server in second[name].servers.values()} == {"9.1."}
        marks = [mark.text for mark in result.log.marks if name in mark.text]
        order = list(dict.fromkeys(re.findall(r"s0-(\d): replaced Pod", "\n".join(marks))))
        assert len(order) == 3, marks
        assert order[-1] == before.primary.pod[-1], "the former primary is the last"
    both.stack.run("preview", "--expect-no-changes")

    both.configure(version="8.1")
    refused = both.stack.run("preview", expect=-1)
    assert "cannot downgrade from Valkey 9.1" in refused.output
    assert "Traceback" not in refused.output


# --- Scaling, Pod deletion, pause and destroy ---


def test_members_come_and_go_rest_and_come_back_with_their_volumes(sandbox: Sandbox, kube: Kube) -> None:
    both = make_both(sandbox, replicas=0, **VOLUMES)
    namespace = both.stack.namespace
    first = both.ready()
    both.write(1000)
    with both.writing() as records:
        both.configured(replicas=2, **VOLUMES)
        three = both.with_replicas(2).ready()
        assert all(uids(observed) < uids(three[name]) for name, observed in first.items()), "no Pod is replaced for it"
    assert all(record.waited_ms < STEADY_MS for record in records), records
    assert not any("ResponseError" in (record.errors or {}) for record in records), "NOREPLICAS, while they come"
    with both.writing():
        # Put the primary on the member that the scale-in removes.
        both.configured(replicas=2, primary=2, **VOLUMES)
        assert [observed.primary.pod[-1] for observed in both.with_replicas(2).ready().values()] == ["2", "2"]
        both.configure(replicas=1, **VOLUMES)
        both.previewed("s0-2")
        both.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
    both = both.with_replicas(1)
    two = both.ready()
    both.assert_nothing_lost()
    both.stack.run("preview", "--expect-no-changes")

    # Delete all Pods at once. The data survives on the volumes.
    both.write(500, first=10_000)
    for dataset in both.each:
        dataset.delete([*two[dataset.name].servers, *two[dataset.name].sentinels])
    both.healed()
    both.assert_nothing_lost()

    kept = objects(kube, namespace)
    both.configure(replicas=1, paused=True, **VOLUMES)
    both.previewed("stop all 2 Pods")
    both.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
    assert kube.items("pods", namespace, "app.kubernetes.io/managed-by=pulumi") == []
    assert {output["phase"] for output in both.stack.outputs().values()} == {"Paused"}
    statuses = json.loads(both.stack.valkeyctl("status", "-n", namespace, "--exit-code", "--json"))
    assert [item["phase"] for item in statuses] == ["Paused", "Paused"]
    both.configured(replicas=1, **VOLUMES)
    both.ready()
    both.assert_nothing_lost()
    assert objects(kube, namespace) == kept

    for dataset in both.each:
        dataset.client.remove()
    both.stack.destroy()
    assert both.stack.resources() == []
    eventually("the namespace goes", lambda: kube.namespace(namespace) is None, timeout_s=60)


# --- Topology changes ---


def test_replica_and_failover_become_each_other_in_place(sandbox: Sandbox, kube: Kube) -> None:
    dataset = make(sandbox, REPLICA, **VOLUMES)
    before, previous = dataset.client.write(service(dataset.rw), 1000), objects(kube, dataset.namespace)
    with dataset.client.writing(service(dataset.rw)) as there:
        dataset.stack.configure({INSTANCE: small(FAILOVER, **VOLUMES)})
        observed = dataset.stack.run("preview")
        assert not [op for op in observed.changes().values() if "replace" in op or "delete" in op], observed.output
        dataset.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        watched = Dataset(sandbox, dataset.stack, dataset.client, FAILOVER, 2, 3)
        watched.ready()
        kept = {name: uid for name, uid in objects(kube, dataset.namespace).items() if name in previous}
        assert kept == previous
    with dataset.client.writing(service(dataset.rw)) as back:
        dataset.stack.configure({INSTANCE: small(REPLICA, **VOLUMES)})
        dataset.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        dataset.ready()
    assert objects(kube, dataset.namespace) == previous
    assert dataset.missing([there, back]) == []
    assert dataset.client.lost(service(dataset.rw), before) == []
    assert kube.items("pods", dataset.namespace, "app.kubernetes.io/name=valkey-sentinel") == []

    dataset.stack.configure({INSTANCE: {"architecture": "cluster"}})
    refused = dataset.stack.run("preview", expect=-1)
    assert f"cannot change {INSTANCE} from replica to cluster" in refused.output
    assert "copy the data" in refused.output
    assert "Traceback" not in refused.output
    assert objects(kube, dataset.namespace) == previous


@pytest.mark.parametrize("way", [[FAILOVER, REPLICA, FAILOVER], [FAILOVER, REPLICA], [REPLICA, FAILOVER]], ids=len)
def test_a_change_of_the_architecture_that_was_killed_is_ended_or_taken_back(sandbox: Sandbox, way: list[str]) -> None:
    """Kill each topology change in `way` except the last at its switchover, which leaves Pods of both topologies."""
    first = REPLICA if way[0] == FAILOVER else FAILOVER
    dataset = make(sandbox, first, **VOLUMES)
    with dataset.client.writing(service(dataset.rw)) as record:
        for architecture in way[:-1]:
            dataset.stack.configure({INSTANCE: small(architecture, **VOLUMES)})
            running = dataset.stack.start("up", "--yes", "--skip-preview")
            running.until(lambda mark: bool(re.search(r"-\d+: switch over", mark)), timeout_s=4 * RECOVERY_TIMEOUT_S)
            running.kill()
            dataset.stack.cancel()
        dataset.stack.configure({INSTANCE: small(way[-1], **VOLUMES)})
        dataset.stack.up(timeout_s=4 * RECOVERY_TIMEOUT_S)
        after = Dataset(sandbox, dataset.stack, dataset.client, way[-1], 2, 3 if way[-1] == FAILOVER else 0)
        after.ready()
    assert dataset.missing([record]) == []


# --- Sentinels ---


def test_sentinels_come_and_go_and_watch_another_instance_too(sandbox: Sandbox) -> None:
    dataset = make(sandbox, FAILOVER)
    first = dataset.ready()
    with dataset.writing() as records:
        dataset.configure(sentinel=watching(replicas=5))
        assert "add Sentinels: sentinel-3, sentinel-4" in dataset.stack.run("preview").output
        dataset.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        dataset.with_sentinels(5).ready()
        dataset.configure(sentinel=watching(replicas=3))
        assert "remove Sentinels: sentinel-3, sentinel-4" in dataset.stack.run("preview").output
        dataset.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        last = dataset.ready()
    assert dataset.missing(records) == []
    assert uids(last) == uids(first)
    assert all(not record.errors for record in records), records

    # Add an instance that shares the Sentinels. Its failover must not affect the first instance.
    dataset.stack.change(
        "guest",
        small(FAILOVER, replicas=1, sentinel={"reference": {"name": INSTANCE}, "downAfterMilliseconds": 2000}),
    )
    dataset.stack.up()
    before = dataset_probe.assert_ready(dataset.kube, dataset.namespace, "guest", replicas=1).primary.pod
    dataset.kill_server(before)
    dataset_probe.eventually_moved(dataset.kube, dataset.namespace, "guest", before)
    dataset_probe.eventually_ready(dataset.kube, dataset.namespace, "guest", replicas=1, timeout_s=RECOVERY_TIMEOUT_S)
    assert uids(dataset.healed()) == uids(first)
