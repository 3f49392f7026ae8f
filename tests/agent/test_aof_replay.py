"""The rules of `default` do not change what a server loads from its AOF, and loading gives clients no more rights."""

import json
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.agent.group_pods import FIRST, INSTANCE, OWNER, group_pods
from tests.agent.pods import PASSWORD, Pod, Pods, eventually
from tests.dataplane.cluster_helpers import spec_of
from tests.dataplane.servers import PORT
from tests.support.core import each_version
from tests.support.desired_states import group_state
from valkey_components.args.users import User, user_specs
from valkeyctl.agent.files import USERS
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.connection.wire import RawErrorReply
from valkeyctl.kube.records.serialization import encode

AOF = {"appendonly": "yes", "appendfsync": "always"}
NO_FLUSH = {"commands": {"deny": ["flushdb"]}}


def restart_with_default(pod: Pod, entry: dict[str, Any]) -> None:
    """Write a transaction and a script as another user, and restart the Pod with this entry for `default`."""
    with pod.client() as client:
        client.set("old", 1)
        client.pipeline().flushdb().set("new", 1).execute()
        client.eval("for _ = 1, 10 do redis.call('INCR', KEYS[1]) end", 1, "new")
    pod.stop()
    users = user_specs(INSTANCE, [User.model_validate({"name": DEFAULT, **entry})])
    (pod.folder / "config" / USERS).write_text(json.dumps(encode(users)))
    pod.start()


def assert_loaded(pods: Pods) -> None:
    eventually(lambda: pods.execute(FIRST, "GET", "new") or pods.execute(FIRST, "GET", "old"), pods)
    assert [pods.execute(FIRST, "GET", key) for key in ("old", "new")] == [None, "11"]


def flush_as_default(pod: Pod) -> str:
    """Return the error code of `FLUSHDB`, or of the authentication before it."""
    try:
        with connect_authenticated(pod.address, PORT, (PASSWORD,), 5.0, user=DEFAULT) as link:
            (reply,) = link.execute(("FLUSHDB",))
    except PermissionError:
        return "WRONGPASS"
    assert isinstance(reply, RawErrorReply)
    return reply.code


@contextmanager
def single_server(version: str) -> Generator[Pods]:
    with group_pods(version, group_state(OWNER, INSTANCE, "replica", 0, persistent=True), **AOF) as pods:
        pods.start()
        pods.up()
        yield pods


@pytest.mark.parametrize(
    ("entry", "refusal"),
    [
        ({"keys": {"readWrite": ["app:*"]}, **NO_FLUSH}, "NOPERM"),
        ({"enabled": False, "commands": {"allow": ["ping"]}}, "WRONGPASS"),
    ],
    ids=["key pattern", "disabled"],
)
@each_version
def test_cluster_node_loads_everything_at_each_start(version: str, entry: dict[str, Any], refusal: str) -> None:
    with Pods(spec_of(1, 0), version, AOF) as pods:
        pods.start()
        pod = pods.pods[FIRST]
        eventually(lambda: pods.execute(FIRST, "CLUSTER", "ADDSLOTSRANGE", 0, 16383), pods)
        eventually(lambda: pods.execute(FIRST, "SET", "old", 1), pods)
        restart_with_default(pod, entry)
        for _ in range(2):
            assert_loaded(pods)
            eventually(lambda: flush_as_default(pod) == refusal, pods)
            pod.kill_server()


@pytest.mark.core
@each_version
@pytest.mark.slow
def test_default_gains_no_rights_if_the_agent_dies_during_loading(version: str) -> None:
    with single_server(version) as pods:
        pod = pods.pods[FIRST]
        pod.configure(AOF | {"key-load-delay": "50000"})
        (pod.folder / "run-kept" / "valkey.conf").write_text((pod.folder / "config" / "valkey.conf").read_text())
        restart_with_default(pod, NO_FLUSH)
        eventually(pod.is_listening, pods)
        pod.kill_agent()
        assert_loaded(pods)
        assert flush_as_default(pod) in ("WRONGPASS", "NOPERM")
        pod.start_agent()
        eventually(lambda: pod.probe("/ready")[0] == 200, pods)
        assert flush_as_default(pod) == "NOPERM"
