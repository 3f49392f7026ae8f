"""The connection Secrets, from the inputs of a component to what `pulumi up` and the agents write."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from valkey.connection import parse_url

from tests.unit.agent.fakes import fake_local, make_environment
from tests.unit.components.recording import declare_once
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.changes import change
from valkeyctl.agent.config import credential_sync as agent
from valkeyctl.dataplane.auth.acl import password_hash
from valkeyctl.dataplane.auth.system_secret import decode_data
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import KubeError, OwnershipError
from valkeyctl.kube.labels import OWNER_ANNOTATION
from valkeyctl.kube.records.desired_state import KEY, render_desired_state
from valkeyctl.operations.inputs.props import AssignmentInputs, parse_inputs
from valkeyctl.operations.inputs.session import kube_client
from valkeyctl.operations.steps.auth import secret_distribution

PASSWORD = "p@ss/wörd: %41#?\n"  # noqa: S105 - test data
COPIED: dict[str, Any] = {"connectionSecret": {"namespaces": ["shop"]}}
TLS: dict[str, Any] = {"networking": {"tls": {"certificate": {"secretName": "tls"}}}}
USER = {"name": "App_RW", "passwordSecret": {"name": "logins", "keys": ["current", "previous"]}, **COPIED}
SECRET = "sessions-connection"  # noqa: S105 - a name


def path(name: str, namespace: str = "valkey") -> str:
    return f"/api/v1/namespaces/{namespace}/secrets/{name}"


def accepting(*passwords: str) -> frozenset[tuple[str, str]]:
    return frozenset(("default", password_hash(password.encode())) for password in passwords)


@dataclass
class World:
    """A fake API server with the sources, and the ACLs that the servers and Sentinels report."""

    fake: FakeApi
    acls: Mock
    engine: Mock

    def props(self, architecture: str = "failover", **spec: Any) -> dict[str, Any]:
        kind = "SlotAssignment" if architecture == "cluster" else "PrimaryAssignment"
        inputs = declare_once(architecture, **spec)[f"{kind} sessions"].inputs
        # They also serve as the inputs of `Preflight`, where `settings` has another shape.
        inputs = {**inputs, "settings": None}
        return {**inputs, "kubeconfig": self.fake.kubeconfig, "context": None, "layout": {"s0": "0-16383"}}

    def up(self, olds: dict[str, Any], news: dict[str, Any]) -> AssignmentInputs:
        desired = parse_inputs(news)
        secret_distribution.check(change(olds, news, self.engine))
        secret_distribution.release(change(olds, news, self.engine))
        secret_distribution.write(desired, kube_client(desired.ref), self.engine)
        return desired

    def put(self, name: str, values: dict[str, str]) -> None:
        self.fake.put(path(name), {"stringData": values})

    def read(self, name: str = SECRET, namespace: str = "valkey") -> dict[str, str]:
        return {key: value.decode() for key, value in decode_data(self.fake.objects[path(name, namespace)]).items()}

    def in_shop(self) -> list[str]:
        return sorted(key.partition("/shop/")[2] for key in self.fake.objects if "/shop/" in key)


@pytest.fixture
def world(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> World:
    world = World(fake, Mock(), Mock())
    monkeypatch.setattr(secret_distribution, "PodAcls", lambda *_: world.acls)
    monkeypatch.setattr(secret_distribution, "ACCEPT_TIMEOUT_S", 0.0)
    monkeypatch.setattr(agent, "MemberAcls", lambda *_: world.acls)
    for namespace in ("valkey", "shop"):
        fake.put(f"/api/v1/namespaces/{namespace}", {})
    world.put("sessions-auth", {"password": PASSWORD})
    world.put("sessions-sentinel", {"password": "for-sentinels"})
    world.put("logins", {"current": "new", "previous": "old"})
    world.put("tls", {"ca.crt": "the CA", "tls.key": "the key"})
    return world


def test_secret_has_what_a_client_needs(world: World) -> None:
    world.up({}, world.props(**TLS, **COPIED, users=[USER]))
    secret, host = world.read(), "sessions-rw.valkey.svc"
    assert secret == world.read(namespace="shop")
    parsed: Any = parse_url(secret.pop("uri"))
    assert [parsed[key] for key in ("username", "password", "host", "port")] == ["default", PASSWORD, host, 6379]
    assert parsed["connection_class"].__name__ == "SSLConnection"
    assert secret == {
        "type": "redis",
        "provider": "valkey",
        "host": host,
        "port": "6379",
        "ssl": "true",
        "ca.crt": "the CA",
        "username": "default",
        "password": PASSWORD,
        "sentinel.master": "valkey.sessions",
        "sentinel.username": "default",
        "sentinel.password": "for-sentinels",
        "sentinel.nodes": ",".join(f"sessions-sentinel-{n}.sessions-sentinel.valkey.svc:26379" for n in range(3)),
    }
    assert world.read(f"{SECRET}-app-rw", "shop")["uri"] == f"rediss://App_RW:new@{host}:6379"
    (rule,) = world.fake.objects[f"/apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles/{SECRET}"]["rules"]
    assert (rule["verbs"], rule["resourceNames"]) == (["get", "patch"], [SECRET, f"{SECRET}-app-rw"])


def test_keys_that_no_longer_apply_are_removed(world: World) -> None:
    before = world.props(**TLS)
    world.up({}, before)
    world.up(before, world.props("replica", users=[{"name": "default", "enabled": False}]))
    assert world.read().keys() == {"type", "provider", "host", "port", "ssl", "username", "uri"}
    assert world.read()["uri"] == "redis://sessions-rw.valkey.svc:6379"


@pytest.mark.parametrize(
    ("servers", "paused", "expected"),
    [
        pytest.param([(PASSWORD, "next")] * 3, False, "next", id="all accept both"),
        pytest.param([(PASSWORD, "next"), (PASSWORD, "next"), (PASSWORD,)], False, PASSWORD, id="one lags"),
        pytest.param([("next",), ("next",), (PASSWORD,)], False, "next", id="most have dropped the old one"),
        pytest.param([], False, PASSWORD, id="none responds"),
        pytest.param([], True, "next", id="paused"),
    ],
)
def test_password_is_published_when_the_servers_accept_it(
    world: World, servers: list[tuple[str, ...]], expected: str, *, paused: bool
) -> None:
    props = {**world.props("cluster"), "paused": paused}
    world.up({}, props)
    world.put("sessions-auth", {"password": "next"})
    world.acls.servers.return_value = [accepting(*passwords) for passwords in servers]
    world.up(props, props)
    assert world.read()["password"] == expected
    assert world.engine.warn.called == (expected == PASSWORD)


def test_drift_is_reported_and_repaired(world: World) -> None:
    props = world.props(**COPIED)
    desired = world.up({}, props)
    api = kube_client(desired.ref)
    assert secret_distribution.describe_drift(desired, api) == []
    world.fake.remove(path(SECRET, "shop"))
    api.merge(path(SECRET), {"stringData": {"host": "elsewhere"}})
    assert len(secret_distribution.describe_drift(desired, api)) == 2
    world.up(props, props)
    assert secret_distribution.describe_drift(desired, api) == []


def test_copies_are_previewed_and_deleted(world: World) -> None:
    both, one, none = world.props(**COPIED, users=[USER]), world.props(**COPIED), world.props()
    secret_distribution.check(change(none, one, world.engine, planning=True))
    secret_distribution.check(change(one, none, world.engine, planning=True))
    assert [call.args[0] for call in world.engine.log_planned.mock_calls] == [
        f"{verb} connection Secret shop/{SECRET}" for verb in ("write", "delete")
    ]
    world.up({}, both)
    world.up(both, one)
    assert world.in_shop() == [f"{kind}/{SECRET}" for kind in ("rolebindings", "roles", "secrets")]
    renamed = {**one, "owner": "acme/valkey/renamed/sessions"}
    world.up(one, renamed)
    secret_distribution.delete(change({}, renamed, world.engine))
    assert world.in_shop() == []
    assert path(SECRET) not in world.fake.objects


def test_secret_of_another_owner_is_neither_written_nor_deleted(world: World) -> None:
    props = world.props(**COPIED)
    theirs = world.fake.put(path(SECRET, "shop"), {"metadata": {"annotations": {OWNER_ANNOTATION: "other"}}})
    with pytest.raises(OwnershipError, match="belongs to other"):
        secret_distribution.check(change({}, props, world.engine, planning=True))
    world.up(props, props)
    assert "belongs to other" in world.engine.warn.call_args.args[0]
    secret_distribution.delete(change({}, props, world.engine))
    assert world.fake.objects[path(SECRET, "shop")] is theirs
    assert world.in_shop() == [f"secrets/{SECRET}"]


def test_lost_namespace_of_a_copy_does_not_block_the_update(world: World) -> None:
    props = world.props(**COPIED)
    world.fake.fault = lambda _method, target: 403 if "/shop" in target else None
    world.up(props, props)
    assert world.read()["password"] == PASSWORD
    assert world.engine.warn.call_count == 1


def test_tls_reaches_the_secrets_before_the_rollout(world: World) -> None:
    plain, secured = world.up({}, world.props(**COPIED)), parse_inputs(world.props(**TLS, **COPIED, users=[USER]))
    secret_distribution.write_before_rollout(secured, plain, kube_client(plain.ref))
    assert (world.read()["ssl"], world.read(namespace="shop")["ca.crt"]) == ("true", "the CA")
    assert path(f"{SECRET}-app-rw") not in world.fake.objects  # The servers do not have this user yet.


def test_errors_name_their_cause(world: World) -> None:
    missing = world.props(connectionSecret={"namespaces": ["typo"]})
    secret_distribution.check(change({}, missing, world.engine, planning=True))
    assert "typo" in world.engine.warn.call_args.args[0]
    with pytest.raises(KubeError, match="namespace does not exist"):
        world.up({}, missing)
    world.put("logins", {"current": f"#{password_hash(b'new')}"})
    with pytest.raises(KubeError, match="only a hash"):
        secret_distribution.check(change({}, world.props(users=[USER]), world.engine, planning=True))
    world.fake.fault = lambda _method, target: 403 if "/shop" in target else None
    with pytest.raises(KubeError, match=r"grant-permissions\.md"):
        secret_distribution.check(change({}, world.props(**COPIED), world.engine, planning=True))
    secret_distribution.delete(
        change({}, world.props(**COPIED), world.engine)
    )  # A deleted namespace must not block a destroy.


@pytest.fixture
def sync(tmp_path: Path) -> Iterator[agent.ConnectionSecretSync]:
    environment = replace(make_environment(tmp_path, Member(0, 0)), namespace="valkey", instance="sessions")
    sync = agent.ConnectionSecretSync(fake_local(environment=environment))
    yield sync
    sync.stop()


def test_agent_follows_the_sources_in_every_copy(world: World, sync: agent.ConnectionSecretSync) -> None:
    desired = world.up({}, world.props(**TLS, **COPIED))
    sync.set_desired({"data": {KEY: render_desired_state(desired)}})

    def sync_until(key: str, value: str) -> None:
        for _ in Poll("the copy", 30, 0.02):
            sync.sync(kube_client(desired.ref))
            if world.read(namespace="shop")[key] == value:
                return
        pytest.fail(f"{key} did not change")

    world.acls.servers.return_value = [accepting(PASSWORD)]
    world.acls.sentinels.return_value = [accepting("for-sentinels")]
    world.put("sessions-auth", {"password": "next"})
    world.put("sessions-sentinel", {"password": "edited"})
    world.put("tls", {"ca.crt": "both CAs"})
    sync_until("ca.crt", "both CAs")
    assert (world.read()["password"], world.read()["sentinel.password"]) == (PASSWORD, "for-sentinels")
    world.acls.servers.return_value = [accepting(PASSWORD, "next")]
    sync_until("uri", "rediss://default:next@sessions-rw.valkey.svc:6379")
    world.acls.sentinels.return_value = [accepting("edited")]
    sync_until("sentinel.password", "edited")
    assert secret_distribution.describe_drift(desired, kube_client(desired.ref)) == []
