"""Tests of the desired-state ConfigMap, which `pulumi up` writes and agents read."""

import json
import re
from dataclasses import replace

import pytest

from tests.support.desired_states import cluster_state, group_state
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.cluster.slots.layout import parse_layout, planned_layout
from valkeyctl.dataplane.model import ClusterSpec
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError, DesiredStateError
from valkeyctl.kube.records.desired_state import (
    KEY,
    DesiredState,
    ReplicationSection,
    SentinelConfig,
    delete_desired_state,
    ensure_desired_state,
    published_architecture,
    read_desired_state,
    render_desired_state,
    write_desired_state,
)
from valkeyctl.operations.inputs.props import ClusterInputs

PATH = "/api/v1/namespaces/valkey/configmaps/sessions-declared"
OWNER = "acme/valkey/prod/sessions"
SPEC = ClusterSpec("sessions", 3, 1, planned_layout(3), formed=True, node_timeout_ms=5000)
SENTINELS = SentinelConfig(
    name="valkey.sessions",
    set_name="sessions-sentinel",
    hosts=("one:26379", "two:26380"),
    replicas=2,
    quorum=2,
    down_after_ms=2000,
    ids={0: "a" * 40},
)
GROUP = group_state(OWNER, "sessions", "replica", 2)
STATES = [
    cluster_state(OWNER, SPEC),
    cluster_state(OWNER, replace(SPEC, persistent=True, takeover_after_s=30.0), port=7000, heal=False, paused=True),
    cluster_state(OWNER, replace(SPEC, layout=parse_layout({0: "0-16383", 1: "", 2: ""}), explicit=True)),
    replace(GROUP, replication=ReplicationSection(automatic_failover_s=10, primary_ordinal=2), formed=True),
    replace(GROUP, architecture="failover", replication=ReplicationSection(sentinel=SENTINELS)),
]


@pytest.mark.parametrize("state", STATES)
def test_state_round_trips(api: Api, fake: FakeApi, state: DesiredState) -> None:
    write_desired_state(api, "valkey", state)
    write_desired_state(api, "valkey", state)
    assert read_desired_state(api, "valkey", "sessions") == state
    assert published_architecture(fake.objects[PATH]) == state.architecture
    assert fake.objects[PATH]["metadata"]["labels"]["app.kubernetes.io/component"] == state.architecture


def test_healing_is_off_when_disabled_or_paused() -> None:
    assert cluster_state(OWNER, SPEC).may_heal
    assert not cluster_state(OWNER, SPEC, heal=False).may_heal
    assert not cluster_state(OWNER, SPEC, paused=True).may_heal


def test_consent_and_kubeconfig_are_not_published(api: Api, fake: FakeApi) -> None:
    state = cluster_state(OWNER, SPEC)
    values = {key: value for key, value in vars(state).items() if key != "replication"}
    inputs = ClusterInputs(**values, consent="lose-data-1-0123abcd", kubeconfig="very-secret")
    write_desired_state(api, "valkey", inputs)
    assert not re.search("lose-data|very-secret", fake.objects[PATH]["data"][KEY])
    assert read_desired_state(api, "valkey", "sessions") == cluster_state(OWNER, SPEC)


def test_ensure_creates_placeholder_and_keeps_existing_state(api: Api, fake: FakeApi) -> None:
    assert read_desired_state(api, "valkey", "sessions") is None
    ensure_desired_state(api, "valkey", "sessions", OWNER)
    assert PATH in fake.objects
    assert read_desired_state(api, "valkey", "sessions") is None
    write_desired_state(api, "valkey", STATES[0])
    ensure_desired_state(api, "valkey", "sessions", OWNER)
    assert read_desired_state(api, "valkey", "sessions") == STATES[0], "existing state is kept"


def test_delete_is_idempotent_and_checks_owner(api: Api, fake: FakeApi) -> None:
    write_desired_state(api, "valkey", STATES[0])
    delete_desired_state(api, "valkey", "sessions", "acme/valkey/prod/other")
    assert PATH in fake.objects, "it has another owner"
    delete_desired_state(api, "valkey", "sessions", OWNER)
    delete_desired_state(api, "valkey", "sessions", OWNER)
    assert PATH not in fake.objects


def test_api_error_is_not_read_as_missing_state(api: Api, fake: FakeApi) -> None:
    write_desired_state(api, "valkey", STATES[0])
    fake.fault = lambda _method, _path: 503
    with pytest.raises(ApiBusyError):
        read_desired_state(api, "valkey", "sessions")


def state_json(**changes: object) -> str:
    fields = {"shards": 1, "replicas": 0, "cluster": {"layout": {"s0": "0-16383"}}}
    return json.dumps({**fields, **changes})


def test_state_of_a_newer_release_is_read_without_its_unknown_keys(api: Api, fake: FakeApi) -> None:
    fake.put(PATH, {"data": {KEY: state_json(release="99.1.0", users=["ann"])}})
    found = read_desired_state(api, "valkey", "sessions")
    assert found is not None
    assert found.as_cluster.spec == ClusterSpec("sessions", 1, 0, planned_layout(1))


@pytest.mark.parametrize(
    "text",
    [
        "{",
        "[]",
        "{}",
        state_json(shards=0),
        state_json(shards=2),
        state_json(cluster={"layout": {"s0": "0-100"}}),
        state_json(cluster={"layout": {"zero": "0-16383"}}),
        state_json(cluster={"layout": None}),
        state_json(cluster={"layout": {"s0": "0-16383"}, "takeover_after_s": "soon"}),
        state_json(cluster={"layout": {"s0": "0-16383"}, "takeover_after_s": 0}),
        state_json(cluster=None),
        state_json(replication={}),
        state_json(architecture="replica"),
        state_json(heal="no"),
        state_json(replicas=17),
        state_json(architecture="replica", cluster=None, replication={"primary_ordinal": 1}),
        render_desired_state(STATES[-1]).replace('"sessions-sentinel"', '""'),
    ],
)
def test_invalid_state_raises(api: Api, fake: FakeApi, text: str) -> None:
    fake.put(PATH, {"data": {KEY: text}})
    with pytest.raises(DesiredStateError, match=r"sessions-declared is invalid.*pulumi up"):
        read_desired_state(api, "valkey", "sessions")


def test_state_cannot_be_narrowed_to_the_other_topology() -> None:
    with pytest.raises(DesiredStateError, match="does not describe a replication group"):
        _ = cluster_state(OWNER, SPEC).as_group
    with pytest.raises(DesiredStateError, match="does not describe a cluster"):
        _ = group_state(OWNER, "sessions", "replica", 2).as_cluster


def test_cluster_has_no_source_and_no_lease_failover() -> None:
    state = cluster_state(OWNER, SPEC)
    assert (state.source, state.automatic_failover_s, state.min_replicas_to_write) == (None, None, 0)
