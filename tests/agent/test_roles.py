"""`valkeyctl switchover`, `replace` and `history` with real servers and agents, in every failover mode."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta

import pytest

from tests.agent import cluster
from tests.agent.group_pods import FIRST, OWNER, PODS, SECOND, THIRD, node_of, run_prestop
from tests.agent.pods import NAMESPACE, Pod, Pods, eventually
from tests.agent.reconnecting_client import writer
from tests.agent.topologies import LEASE, MANUAL, SENTINEL, formed_group
from tests.agent.writer import Writer
from tests.dataplane.servers import BUS_PORT, NEWEST, PORT
from tests.support.passwords import SYSTEM_PASSWORDS
from tests.support.timeouts import LONG_WAIT_S
from tests.unit.kube.pod_builders import labels
from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.roles import switchover
from valkeyctl.cli.roles.replacement import replace_member
from valkeyctl.cli.roles.session import open_session
from valkeyctl.cli.roles.switchover import SwitchoverOptions, switch_over
from valkeyctl.dataplane.auth.acl import ADMIN
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.portforward import DIRECT
from valkeyctl.kube.records.compatibility import RELEASE
from valkeyctl.kube.records.delegation import PROMOTION_PATH, PromotionRequest
from valkeyctl.kube.records.desired_state import ClusterSection, DesiredState
from valkeyctl.kube.records.history import parse_history
from valkeyctl.kube.records.status import InstanceStatus, ensure_status
from valkeyctl.operations.steps.pods.agents import AgentRefusedError, request_agent


class Cli:
    """The commands for the instance of `pods`, whose Pod objects get the labels by which `valkeyctl` lists them."""

    def __init__(self, pods, fake, desired, monkeypatch):
        self._pods, self._fake, self._instance = pods, fake, pods.spec.instance
        monkeypatch.setattr(FoundInstance, "dialer", lambda *_: pods.dialer)
        api = connect(fake.kubeconfig, None)
        status = InstanceStatus("Ready", formed=True)
        self._found = FoundInstance(api, NAMESPACE, self._instance, status, desired, desired.architecture, "", RELEASE)
        for member in pods.pods:
            self.register(member)

    def register(self, member):
        pod, workload = self._pods.pods[member], f"{self._instance}-s{member.shard}"
        selected = {"labels": labels(member.shard, self._instance)}
        sized = {"replicas": 1 + self._pods.spec.replicas}
        self._fake.put(
            f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{workload}", {"metadata": {**selected}, "spec": sized}
        )
        owners = [{"kind": "StatefulSet", "name": workload, "controller": True}]
        status = {
            "podIP": pod.address,
            "conditions": [{"type": "Ready", "status": "True"}],
            "containerStatuses": [{"name": "server", "state": {"running": {}}}],
        }
        metadata = {**selected, "uid": pod.address, "ownerReferences": owners}
        self._fake.put(
            f"{PODS}/{pod.name}", {"metadata": metadata, "spec": {"nodeName": node_of(member)}, "status": status}
        )

    def switchover(self, *, to=None, off_node=None):
        with open_session(self._found, DIRECT) as session:
            switch_over(
                session, SwitchoverOptions(to and str(to), off_node, None, timedelta(hours=1), "test", yes=True)
            )

    def replace(self, member):
        with open_session(self._found, DIRECT) as session:
            replace_member(session, str(member), reason="test", timeout_s=60, yes=True)

    def history(self):
        return parse_history(
            self._fake.objects[f"/api/v1/namespaces/{NAMESPACE}/configmaps/{self._instance}-status"]["data"]
        )

    def promotions(self):
        """Return the kind, and the ordinals of the old and the new primary."""
        changes = ((entry.kind, entry.promotion) for entry in self.history() if entry.promotion)
        return [(kind, one.old_primary[-1:], one.new_primary[-1:]) for kind, one in changes]


def group_cli(pods, monkeypatch):
    pods.publish_state(replace(pods.desired, release=RELEASE))
    return Cli(pods, pods.fake, pods.desired, monkeypatch)


@pytest.mark.parametrize("mode", [LEASE, SENTINEL, MANUAL])
def test_group_switches_over_and_back_without_loss(mode, monkeypatch):
    with formed_group(NEWEST, mode) as (pods, _):
        cli = group_cli(pods, monkeypatch)
        with writer(lambda: pods.addresses_behind_rw()[0], "key") as client:
            for target in (THIRD, FIRST):
                cli.switchover(to=target)
                assert pods.primaries() == [target]
                assert pods.info(SECOND)["slave_priority"] == "100"
                eventually(lambda target=target: pods.settled(target), pods)
            cli.switchover(off_node=node_of(FIRST))
            eventually(lambda: pods.settled(SECOND) and client.addresses[-1] == pods.pods[SECOND].address, pods)
        assert not client.errors
        assert pods.execute(SECOND, "EXISTS", *(f"key:{n}" for n in client.acknowledged)) == len(client.acknowledged)
        with pytest.raises(ChangeRefusedError, match="override"):
            cli.switchover(to=FIRST)

        # The replica with the lowest ordinal would win a tie.
        pods.fake.patch(f"{PODS}/{pods.pods[SECOND].name}", {"metadata": {"deletionTimestamp": "2099-01-01T00:00:00Z"}})
        run_prestop(pods, SECOND)
        expected = [("Switchover", *change) for change in ("02", "20", "01", "12")]
        eventually(lambda: len(cli.promotions()) == len(expected), pods)
        assert cli.promotions() == expected, pods.logs()
        assert "being deleted" in cli.history()[-1].message
        assert not pods.forbidden_requests()


def test_switchover_succeeds_although_it_closes_all_connections_of_the_command(monkeypatch):
    """A Sentinel closes the clients of each server that it reconfigures."""
    request = switchover._request

    def request_and_close(*arguments):
        request(*arguments)
        for member in pods.pods:
            pods.execute(member, "CLIENT", "KILL", "USER", pods.dialer.credentials.user)

    monkeypatch.setattr(switchover, "_request", request_and_close)
    with formed_group(NEWEST, MANUAL, replicas=1) as (pods, _):
        group_cli(pods, monkeypatch).switchover(to=SECOND)
        assert pods.primaries() == [SECOND]


def test_primary_is_replaced_after_a_switchover_and_a_blocked_one_is_named(monkeypatch):
    with (
        formed_group(NEWEST, LEASE, replicas=1, enable_debug_command="yes") as (pods, keys),
        ThreadPoolExecutor() as background,
    ):
        cli = group_cli(pods, monkeypatch)
        monkeypatch.setattr("valkeyctl.kube.api.client.Api.is_allowed", lambda *_, **__: True)
        replacing = background.submit(cli.replace, FIRST)
        path = f"{PODS}/{pods.pods[FIRST].name}"
        eventually(lambda: replacing.done() or not pods.fake.is_alive(path), pods)
        assert not replacing.done(), replacing.exception()
        pods.kill_pod(FIRST)
        pods.fake.stop_deleted_pods()
        with pytest.raises(ChangeRefusedError, match="last good copy"):
            cli.replace(SECOND)
        pods.start_pod(FIRST, empty=True)
        cli.register(FIRST)
        replacing.result()
        eventually(lambda: pods.settled(SECOND) and pods.has_keys(FIRST, keys), pods)

        password = SYSTEM_PASSWORDS[ADMIN].encode()
        with connect_authenticated(pods.pods[SECOND].address, PORT, [password], LONG_WAIT_S, user=ADMIN) as blocker:
            blocker.send(("DEBUG", "SLEEP", 60))
            eventually(lambda: {"PrimaryBlocked", "Failover"} <= {entry.kind for entry in cli.history()}, pods)
        assert cli.promotions() == [("Switchover", "0", "1"), ("Failover", "1", "0")]


def test_cluster_switches_over_only_for_a_signed_request(fake, tmp_path, monkeypatch):
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(fake.kubeconfig)
    original = Pod.environment.fget
    monkeypatch.setattr(Pod, "environment", property(lambda pod: original(pod) | {"KUBECONFIG": str(kubeconfig)}))
    ensure_status(connect(fake.kubeconfig, None), NAMESPACE, cluster.SPEC.instance, OWNER)
    monkeypatch.setattr("valkeyctl.kube.pods.discovery.bus_port", lambda *_: BUS_PORT)
    with Pods(cluster.SPEC, NEWEST) as pods:
        cluster.form(pods)
        desired = DesiredState(shards=3, replicas=1, port=PORT, cluster=ClusterSection(layout={}))
        cli = Cli(pods, fake, desired, monkeypatch)

        def send(password, age_s):
            body = PromotionRequest(FIRST, SECOND, time.time() - age_s).signed(password.encode())
            return request_agent(open_tcp(pods.pods[FIRST].address, AGENT_PORT, LONG_WAIT_S), PROMOTION_PATH, body)

        with pytest.raises(AgentRefusedError):
            send("another password", 0)
        assert "expired" in send(pods.dialer.credentials.password, 60)["problem"]
        assert cluster.is_primary(pods, FIRST)

        with Writer(pods, 0) as client:
            eventually(lambda: client.acked, pods)
            cli.switchover(to=SECOND)
            assert cluster.is_primary(pods, SECOND)
        assert not client.lost(SECOND)
        eventually(lambda: cli.promotions() and cluster.ready(pods), pods)
        pods.pods[SECOND].kill_server()
        eventually(lambda: len(cli.promotions()) == 2, pods)
        assert cli.promotions() == [("Switchover", "0", "1"), ("Failover", "1", "0")]
