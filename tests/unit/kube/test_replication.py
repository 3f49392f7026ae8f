"""The Sentinels that watch a dataset: what is declared of them, and which Pods they are."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.certificates import Authority
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.pod_builders import PODS, SETS
from valkeyctl.dataplane.client import Credentials, DirectDialer
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.sentinel.model import Parameters, sentinel
from valkeyctl.dataplane.tls import Certificates
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import GroupMembers, SentinelConfig
from valkeyctl.kube.discovery import SentinelDiscovery, SentinelHosts
from valkeyctl.kube.errors import SecretMissingError, UntrustedStatusError
from valkeyctl.kube.replication import previous_sentinel_access_of, sentinel_spec, trusted_sentinel_config
from valkeyctl.kube.serialization import encode
from valkeyctl.operations.props import parse_sentinel_config

LABELS = {"app.kubernetes.io/name": "valkey-sentinel", "app.kubernetes.io/instance": "sessions"}
TOLD: dict[str, Any] = {
    "name": "valkey.sessions",
    "set": "sessions-sentinel",
    "hosts": ["sessions-sentinel-0.sessions-sentinel.valkey.svc:26379"],
    "replicas": 3.0,
    "quorum": 2.0,
    "down_after_ms": 2000.0,
    "failover_timeout_ms": 30000.0,
    "parallel_syncs": 1.0,
    "ids": {"0": "a" * 40},
    "credentials": {"user": "_operator", "secretName": "sessions-sentinel", "key": "operator"},
}


def pod(ordinal: int, *, running: bool = True, owner: str = "sessions-sentinel", **more: Any) -> Object:
    state = {"running": {}} if running else {"waiting": {}}
    return {
        "metadata": {
            "name": f"sessions-sentinel-{ordinal}",
            "labels": LABELS,
            "ownerReferences": [{"kind": "StatefulSet", "name": owner, "controller": True}],
            **more,
        },
        "status": {"podIP": f"10.0.1.{ordinal}", "containerStatuses": [{"name": "sentinel", "state": state}]},
    }


@pytest.fixture
def directory(api: Api, fake: FakeApi) -> SentinelDiscovery:
    spec = {"replicas": 3, "selector": {"matchLabels": LABELS}}
    fake.put(f"{SETS}/sessions-sentinel", {"metadata": {"name": "sessions-sentinel"}, "spec": spec})
    return SentinelDiscovery(api, "valkey", "sessions-sentinel")


def test_what_pulumi_passes_is_read_and_written_down_again() -> None:
    watch = parse_sentinel_config(TOLD, "valkey")
    assert watch is not None
    assert (watch.replicas, watch.quorum, watch.port, watch.namespace) == (3, 2, 26379, "valkey")
    assert watch.parameters == Parameters(2000, 30000, 1)
    assert watch.ids == {0: "a" * 40}
    assert watch.own
    assert parse_sentinel_config(json.loads(json.dumps(encode(watch))), "elsewhere") == watch
    assert parse_sentinel_config(None, "valkey") is None


@pytest.mark.parametrize(
    "changed",
    [
        {"set": None, "hosts": ["elsewhere.example:26379"]},
        {"credentials": {"user": "_operator", "secretName": "payments", "key": "password"}},
        {"monitor_as": {"user": "_sentinel", "secretName": "payments", "key": "password"}},
        {"namespace": "elsewhere"},
        {"name": "valkey.payments"},
    ],
)
def test_who_may_write_the_status_gets_no_secret_by_it(changed: dict[str, Any]) -> None:
    """Agents may; whoever reads it then signs in as somebody who may read every Secret."""
    assert trusted_sentinel_config(None, "valkey", "sessions") is None
    assert trusted_sentinel_config(
        parse_sentinel_config(TOLD, "valkey"), "valkey", "sessions"
    ) == parse_sentinel_config(TOLD, "valkey")
    with pytest.raises(UntrustedStatusError, match="ConfigMap sessions-status"):
        trusted_sentinel_config(parse_sentinel_config({**TOLD, **changed}, "valkey"), "valkey", "sessions")


def test_another_count_or_quorum_is_the_same_set() -> None:
    watch = parse_sentinel_config(TOLD, "valkey")
    assert isinstance(watch, SentinelConfig)
    assert watch.is_same_set(replace(watch, replicas=5, quorum=3, hosts=()))
    assert not watch.is_same_set(replace(watch, namespace="other"))
    assert not watch.is_same_set(replace(watch, name="other.sessions"))
    assert not watch.is_same_set(None)


def test_members_are_known_by_the_names_that_stay() -> None:
    members = GroupMembers("valkey", "sessions", 1, 6379)
    watch = parse_sentinel_config(TOLD, "valkey")
    assert watch is not None
    spec = sentinel_spec(watch, members, Credentials("_sentinel", "secret"), (sentinel(3),))
    assert spec.servers[Member(0, 1)] == Address("sessions-s0-1.sessions-headless.valkey.svc", 6379)
    assert (spec.user, spec.authenticated, spec.leaving) == ("_sentinel", True, (sentinel(3),))
    assert "secret" not in repr(spec)


def test_the_certificates_of_the_servers_do_where_those_of_then_are_gone(
    api: Api, fake: FakeApi, directory: SentinelDiscovery, tmp_path: Path
) -> None:
    """Another Secret was declared, and the former one deleted, before `up` came to the Sentinels."""
    fake.put("/api/v1/namespaces/valkey/secrets/sessions-sentinel", {"data": {"operator": "c2VjcmV0"}})
    watch = parse_sentinel_config({**TOLD, "credentials": {**TOLD["credentials"], "tls": "former"}}, "valkey")
    assert watch is not None
    members = GroupMembers("valkey", "sessions", 1, 6379)
    now = Certificates(*Authority(tmp_path).secret("a").values())
    side = previous_sentinel_access_of(watch, members, api, "direct", Credentials(None, "password", now))
    assert side is not None
    assert isinstance(side.dialer, DirectDialer)
    assert (side.dialer.credentials.password, side.dialer.credentials.certificates) == ("secret", now)
    # One that speaks none, and that the instance leaves for another, is spoken to as it was.
    side = previous_sentinel_access_of(
        replace(watch, credentials=TOLD["credentials"]), members, api, "direct", Credentials(None, "", now)
    )
    assert side is not None
    assert isinstance(side.dialer, DirectDialer)
    assert side.dialer.credentials.certificates is None
    with pytest.raises(SecretMissingError, match="former"):
        previous_sentinel_access_of(watch, members, api, "direct", Credentials(None, "password"))


def test_the_pods_of_the_set_that_run(directory: SentinelDiscovery, fake: FakeApi) -> None:
    fake.put(f"{PODS}/sessions-sentinel-0", pod(0))
    fake.put(f"{PODS}/sessions-sentinel-1", pod(1, running=False))
    fake.put(f"{PODS}/sessions-sentinel-2", pod(2, owner="another"))
    fake.put(f"{PODS}/sessions-sentinel-4", pod(4, deletionTimestamp="2026-01-01T00:00:00Z"))
    found = directory()
    assert list(found) == [sentinel(0)]
    assert found[sentinel(0)].host == "sessions-sentinel-0.sessions-sentinel.valkey.svc"
    assert (found[sentinel(0)].address, found[sentinel(0)].port) == ("10.0.1.0", 26379)
    # Those that the StatefulSet wants exist, and one that is still there.
    assert directory.existing_members() == tuple(sentinel(ordinal) for ordinal in (0, 1, 2, 4))


def test_without_a_statefulset_there_is_nobody(api: Api, fake: FakeApi) -> None:
    fake.put(f"{PODS}/sessions-sentinel-0", pod(0))
    nobody = SentinelDiscovery(api, "valkey", "sessions-sentinel")
    assert (nobody(), nobody.existing_members()) == ({}, ())


def test_sentinels_that_are_known_by_their_hosts_alone() -> None:
    found = SentinelHosts(("one.example:26379", "[2001:db8::1]:26380"))()
    assert found[sentinel(1)].address == "2001:db8::1"
    assert (found[sentinel(0)].address, found[sentinel(0)].port) == ("one.example", 26379)
    assert SentinelConfig(name="a", hosts=("[2001:db8::1]:26380",), replicas=1, quorum=1).addresses[0] == Address(
        "2001:db8::1", 26380
    )
