"""Tests of the changes that need a downtime: their refusal and preview, and an interrupted stop."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.desired_states import cluster_state, group_state
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, store, workload
from tests.unit.providers.instance import NAMESPACE, OWNER, props
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import ClusterSpec
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.desired_state import DesiredState, SentinelConfig, read_desired_state, write_desired_state
from valkeyctl.kube.records.status import InstanceStatus, write_status
from valkeyctl.operations.apply import downtime
from valkeyctl.operations.steps.progress import UpdateFailedError
from valkeyctl.providers.downtime import DowntimeProvider
from valkeyctl.providers.preflight import PreflightProvider
from valkeyctl.version import VERSION

Object = dict[str, Any]
STATE = cluster_state(
    OWNER, ClusterSpec("sessions", 1, 0, planned_layout(1), formed=True, persistent=True), release=VERSION
)
SHARED = SentinelConfig(name="valkey.sessions", set_name="shared-sentinel", replicas=3, quorum=2, own=False)
TLS = {"secretName": "new"}
OPERATOR = {"user": "_operator", "secretName": "sessions-system", "key": "_operator"}
STORAGE = {"size": "1Gi", "bytes": 1 << 30}


@pytest.fixture(autouse=True)
def instance(fake: FakeApi, api: Api, tmp_path: Path, one_run: None) -> None:
    """Provide a persistent instance whose only Pod runs without TLS, and the certificates of two CAs."""
    publish(api, STATE)
    fake.put(f"{SETS}/sessions-s0", workload(0, replicas=1))
    store(fake, server())
    fake.put(f"{NAMESPACE}/secrets/sessions-system", {"stringData": {"_operator": "password"}})
    for name in ("old", "new"):
        fake.put(f"{NAMESPACE}/secrets/{name}", {"stringData": Authority(tmp_path / name).secret("a")})


def publish(api: Api, state: DesiredState) -> None:
    write_desired_state(api, "valkey", state)
    write_status(api, "valkey", "sessions", OWNER, InstanceStatus("Ready", formed=True, desired=state))


def server(tls: str = "", *, claim: bool = True, **status: Any) -> Object:
    manifest = pod(0, **status)
    manifest["spec"]["volumes"] = [
        {"name": "data", "persistentVolumeClaim" if claim else "emptyDir": {}},
        *([{"name": "tls", "secret": {"secretName": tls}}] if tls else []),
    ]
    return manifest


def inputs(fake: FakeApi, **more: Any) -> Object:
    spec = {"shards": 1, "replicas": 0, "persistent": True, "storage": STORAGE, "timeout_s": 0.1}
    return props(fake, **{**spec, "credentials": OPERATOR, "allow_downtime": True, **more})


def refusal(fake: FakeApi, **more: Any) -> str:
    return "".join(failure.reason for failure in PreflightProvider().check(inputs(fake), inputs(fake, **more)).failures)


@pytest.mark.parametrize(
    ("mounted", "change", "description"),
    [
        ("", {"tls": TLS}, "enable TLS"),
        ("old", {}, "disable TLS"),
        ("old", {"tls": TLS}, "switch to the certificate in Secret 'new'"),
        ("", {"cluster_domain": "cluster.local"}, "change the cluster domain to cluster.local"),
    ],
)
def test_change_needs_consent_and_previews_the_downtime(
    fake: FakeApi, capsys: pytest.CaptureFixture[str], mounted: str, change: Object, description: str
) -> None:
    store(fake, server(mounted))
    refused = refusal(fake, **change, allow_downtime=False)
    assert description in refused
    assert "`allowDowntime: true`" in refused
    assert not refusal(fake, **change)
    assert f"DOWNTIME because `allowDowntime` is set: pause and resume the instance to {description}" in (
        capsys.readouterr().err
    )


def test_consent_alone_causes_no_downtime(fake: FakeApi, capsys: pytest.CaptureFixture[str]) -> None:
    assert not refusal(fake)
    assert "DOWNTIME" not in capsys.readouterr().err
    DowntimeProvider().create(inputs(fake))
    assert fake.objects[f"{SETS}/sessions-s0"]["spec"]["replicas"] == 1
    assert not DowntimeProvider().diff("id", inputs(fake), inputs(fake)).changes


def test_certificate_that_is_not_issued_yet_previews_the_downtime(
    fake: FakeApi, capsys: pytest.CaptureFixture[str]
) -> None:
    store(fake, server("old"))
    assert not refusal(fake, tls={"secretName": "sessions-cert", "issuerRef": {"name": "ca"}})
    assert "DOWNTIME" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("change", "fact"),
    [
        ({"persistent": False}, "persistence"),
        ({"storage": {"size": "2Gi", "bytes": 2 << 30}}, "`persistence` in a separate"),
        ({"version": "9.1.2"}, "`version` in a separate"),
        ({"shards": 2}, "`shards` from 1 to 2"),
        ({"replicas": 1}, "`replicas` from 0 to 1"),
        ({"paused": True, "allow_downtime": False}, "`paused: true` first"),
    ],
)
def test_other_changes_in_the_same_update_are_refused(fake: FakeApi, change: Object, fact: str) -> None:
    assert fact in refusal(fake, tls=TLS, **change)


@pytest.mark.parametrize(
    ("state", "fact"),
    [
        (replace(STATE, persistent=False), "Add `persistence` first"),
        (group_state(OWNER, "sessions", "failover", 0, sentinel=SHARED, persistent=True), "new set of Sentinels"),
    ],
)
def test_instance_that_cannot_be_paused_is_refused(fake: FakeApi, api: Api, state: DesiredState, fact: str) -> None:
    publish(api, state)
    assert fact in refusal(fake, tls=TLS)


def test_pod_without_a_volume_is_never_stopped(fake: FakeApi) -> None:
    store(fake, server(claim=False))
    assert "Add `persistence` first" in refusal(fake, tls=TLS)
    with pytest.raises(ChangeRefusedError):
        DowntimeProvider().create(inputs(fake, tls=TLS))
    assert fake.objects[f"{SETS}/sessions-s0"]["spec"]["replicas"] == 1


def test_pod_that_could_not_stop_is_refused(fake: FakeApi) -> None:
    store(
        fake, server(conditions=[{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}])
    )
    assert "cannot stop sessions-s0-0" in refusal(fake, tls=TLS)


def test_interrupted_stop_is_completed(fake: FakeApi, api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """The change disables TLS, so only the certificate of the running Pod can pause it."""
    store(fake, server("old"))
    publish(api, replace(STATE, credentials={**OPERATOR, "tls": "old"}))
    used: list[str] = []

    def pause(spec: Any, _engine: object) -> None:
        used.append(spec.credentials["tls"])
        publish(api, replace(STATE, credentials={**OPERATOR, "tls": "old"}, paused=True))

    monkeypatch.setattr(downtime, "pause", pause)
    for _ in range(2):  # The second run finds the Pod terminating, and must not let the next one start beside it.
        with pytest.raises(UpdateFailedError, match="sessions-s0-0 did not stop"):
            DowntimeProvider().create(inputs(fake))
        fake.objects[f"{PODS}/sessions-s0-0"]["metadata"]["deletionTimestamp"] = "2100-01-01T00:00:00Z"
    assert used == ["old", "old"]
    assert fake.objects[f"{SETS}/sessions-s0"]["spec"]["replicas"] == 0

    fake.remove(f"{PODS}/sessions-s0-0")
    assert DowntimeProvider().diff("id", inputs(fake), inputs(fake)).changes
    DowntimeProvider().create(inputs(fake))
    assert read_desired_state(api, "valkey", "sessions") == replace(STATE, credentials=OPERATOR)
    assert not DowntimeProvider().diff("id", inputs(fake), inputs(fake)).changes
