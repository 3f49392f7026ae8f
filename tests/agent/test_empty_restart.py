"""The report of a shard that restarts without its earlier data, with real agents and servers."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from tests.agent import cluster
from tests.agent.group_pods import FIRST, INSTANCE
from tests.agent.pods import NAMESPACE, Pod, Pods, eventually
from tests.agent.topologies import SENTINEL, formed_group
from tests.dataplane import cluster_helpers
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import ensure_job_status
from valkeyctl.agent.recovery.empty_restart import CHECK_S
from valkeyctl.backup.report import timestamp
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import status_name
from valkeyctl.kube.records.status import LastBackup, ensure_status, read_status, write_last_backup

BACKUP = "20261130-030000-4f9c"


def warning(api: Api, instance: str) -> str:
    status = read_status(api, NAMESPACE, instance)
    assert status is not None
    return status.empty_restart_warning


def test_group_reports_only_the_loss_of_every_copy() -> None:
    with formed_group("9.1", SENTINEL, replicas=1, appendonly="yes") as (pods, keys):
        history = json.dumps({"since": {"s0": "2026-01-01T00:00:00Z"}})
        pods.api.merge(path_of("v1", "configmaps", NAMESPACE, status_name(INSTANCE)), {"data": {"history": history}})
        for member in pods.spec.members:
            pods.kill_pod(member)
            pods.start_pod(member, empty=True)
            eventually(pods.settled, pods)
        time.sleep(3 * CHECK_S)
        assert (pods.has_keys(FIRST, keys), warning(pods.api, INSTANCE)) == (True, "")

        pods.restart_all(empty=pods.spec.members)
        eventually(lambda: "earlier keys are gone" in warning(pods.api, INSTANCE), pods)
        eventually(lambda: any(one.get("reason") == "RestartedEmpty" for one in [*pods.fake.objects.values()]), pods)


def test_cluster_reports_only_the_shards_of_the_backup(
    fake: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (kubeconfig := tmp_path / "kubeconfig").write_text(fake.kubeconfig)
    original = Pod.environment.fget
    monkeypatch.setattr(Pod, "environment", property(lambda pod: original(pod) | {"KUBECONFIG": str(kubeconfig)}))
    api, spec = connect(fake.kubeconfig, None), cluster_helpers.spec_of(2, 0)
    ensure_status(api, NAMESPACE, spec.instance, "owner")
    ensure_job_status(api, NAMESPACE, spec.instance)
    write_last_backup(api, NAMESPACE, spec.instance, LastBackup(BACKUP, timestamp(), keys=5, shards=1))
    with Pods(spec, "9.1") as pods:
        cluster.form(pods)
        eventually(lambda: BACKUP in warning(api, spec.instance), pods)
        time.sleep(2 * CHECK_S)
        assert [BACKUP in pods.pods[Member(shard, 0)].log() for shard in (0, 1)] == [True, False]
