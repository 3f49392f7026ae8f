"""The steps of docs/how-to/restore.md#restore-in-place on two topologies, while clients keep writing."""

import base64
import json
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

import pytest

from tests.e2e.harness import dataset, direct, replication
from tests.e2e.harness.client import persistent_connection
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.s3 import s3_server
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys.steps import assert_refused
from tests.support.consent import printed_code

TIMEOUT_S = 180
SPECS = {
    "cluster": tiny(shards=2),
    "replica": replication.small(replication.REPLICA, replicas=1, persistence={"size": "1Gi"}),
}


@dataclass(frozen=True)
class Incident:
    """A deployed instance with `backup`. `host` is its address for a `Client`."""

    kube: Kube
    stack: Stack
    host: str

    def get(self, kind: str, suffix: str) -> Object:
        return self.kube.get(kind, self.stack.namespace, f"{INSTANCE}-{suffix}") or {}

    def primaries(self) -> Any:
        return dataset.primaries(self.kube, self.stack.namespace, INSTANCE)

    def backup(self, command: str, *options: str) -> str:
        return self.stack.valkeyctl("backup", command, INSTANCE, "--namespace", self.stack.namespace, *options)

    def status(self, key: str) -> dict[str, Any]:
        return json.loads(self.get("configmaps", "status")["data"].get(key, "{}"))

    def request(self, backup: str, token: str) -> None:
        self.stack.merge(INSTANCE, bootstrap={"backup": {"name": backup}, "inPlace": {"token": token}})

    @property
    def password(self) -> str:
        return base64.b64decode(self.get("secrets", "auth")["data"]["password"]).decode()

    @property
    def pods(self) -> list[Object]:
        return self.kube.items("pods", self.stack.namespace, "app.kubernetes.io/name=valkey")

    @property
    def fixed(self) -> dict[str, dataset.Value]:
        with self.primaries() as servers:
            return dataset.read_fixed(servers)

    def rejects_clients(self, pod: Object) -> bool:
        """Return whether the server rejects the applications' password, or False if it is down. It must not accept."""
        try:
            with direct.connect(pod, password=self.password):
                pytest.fail(f"{pod['metadata']['name']} accepts clients")
        except direct.UnreachableError as error:
            return "user is disabled" in str(error)


@pytest.fixture(params=SPECS)
def incident(request: pytest.FixtureRequest, sandbox: Sandbox) -> Iterator[Incident]:
    hosts = {"cluster": INSTANCE, "replica": persistent_connection(f"{INSTANCE}-rw")}
    with s3_server(sandbox) as s3:
        backup = {"schedule": "never", "destination": s3.destination(), "retention": {"count": 1}}
        stack = sandbox.stack(config={**SPECS[request.param], "backup": backup})
        sandbox.kube.create_namespace(stack.namespace)
        s3.grant(stack.namespace)
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        yield Incident(sandbox.kube, stack, hosts[request.param])


def kill_update_and_primary(incident: Incident) -> None:
    """Kill `pulumi up` and a primary while the Job restores, and assert that no client gets through."""
    stack, kube = incident.stack, incident.kube
    with ExitStack() as cleanup:
        idle = [cleanup.enter_context(direct.connect(pod, password=incident.password)) for pod in incident.pods]
        running = stack.start("up", "--yes", "--skip-preview")
        eventually(
            "the Job that follows the safety backup",
            lambda: bool(incident.status("bootstrap").get("safetyBackup") and incident.get("jobs", "bootstrap")),
            timeout_s=ROLLOUT_TIMEOUT_S,
        )
        running.kill_all()
        for connection in idle:
            with pytest.raises(direct.UnreachableError):
                connection.execute("DBSIZE")
    assert all(map(incident.rejects_clients, incident.pods))
    name = incident.status("primaries")["s0"].removeprefix(f"{INSTANCE}-")
    old = incident.get("pods", name)["metadata"]
    kube.delete("pods", stack.namespace, old["name"], grace_s=1)

    def is_back() -> bool:
        pod = incident.get("pods", name)
        return bool(pod) and pod["metadata"]["uid"] != old["uid"] and incident.rejects_clients(pod)

    eventually("the new Pod rejects clients", is_back, timeout_s=TIMEOUT_S, pause_s=0.1)
    stack.cancel()


def keys_seen_first_in_a_second_instance(incident: Incident, backup: str) -> int:
    """Restore a new instance under a client that keeps trying to `INCR`, and return the key count that it finds."""
    stack, kube = incident.stack, incident.kube
    s3 = {**stack.spec(INSTANCE)["backup"]["destination"]["s3"], "path": f"{stack.namespace}/{INSTANCE}"}
    origins = {
        "cluster": {"backup": {"name": backup, "s3": s3}},
        "replica": {"rdb": {"file": f"{backup}/shard-0.rdb", "s3": s3}},
    }
    bootstrap = origins[stack.spec(INSTANCE)["architecture"]]
    stack.change("second", replication.small(replication.REPLICA, replicas=0, bootstrap=bootstrap))

    def attempt() -> int | None:
        pod, secret = (
            kube.get("pods", stack.namespace, "second-s0-0"),
            kube.get("secrets", stack.namespace, "second-auth"),
        )
        if pod and secret:
            password = base64.b64decode(secret["data"]["password"]).decode()
            with suppress(direct.UnreachableError), direct.connect(pod, password=password) as server:
                keys = int(server.execute("DBSIZE"))
                server.execute("INCR", "visits")
                return keys
        return None

    running = stack.start("up", "--yes", "--skip-preview")
    keys = eventually("the new instance admits the client", attempt, timeout_s=ROLLOUT_TIMEOUT_S)
    stack.finish(running, timeout_s=ROLLOUT_TIMEOUT_S)
    return keys


def test_flushall_is_undone_and_so_is_that_restore(incident: Incident, sandbox: Sandbox) -> None:
    stack, host, password = incident.stack, incident.host, incident.password
    client = replication.client_of(sandbox, stack)
    with incident.primaries() as servers:
        count, fixed = dataset.write_fixed(servers), dataset.read_fixed(servers)
        assert len(fixed) == count
        incident.backup("create")
        for server in servers:
            server.execute("FLUSHALL")
    good = json.loads(incident.get("configmaps", "backup-status")["data"]["lastBackup"])["name"]

    with client.writing(host, every_ms=100, must_recover=True, max_gap_ms=None) as writes:
        assert good in incident.backup("list")
        incident.request(good, "first")
        refusal = stack.run("preview", expect=None)
        assert_refused(refusal, "DATA LOSS: discard all data", good)
        stack.merge(INSTANCE, allowDataLoss=printed_code(refusal.output))
        kill_update_and_primary(incident)
        assert f"restored {count} keys from backup {good}" in stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    assert incident.fixed == fixed
    discarded = sorted(client.lost(host, writes.acknowledged))
    assert 0 < len(discarded) < len(writes.acknowledged)
    assert discarded == list(writes.acknowledged[: len(discarded)])

    # The safety backup has every write that the first restore discarded.
    incident.request(incident.status("bootstrap")["safetyBackup"], "second")
    refusal = stack.run("preview", expect=None)
    assert_refused(refusal, "has been used, and approves nothing")
    stack.merge(INSTANCE, allowDataLoss=printed_code(refusal.output))
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert (client.lost(host, discarded), client.count(host)) == ([], pytest.approx(len(discarded), abs=1))

    # An agent can write this record. The spec still has the request, and the consent.
    client.write(host, 1, first=10**6)
    forged = json.dumps(incident.status("bootstrap") | {"state": "Started"})
    incident.kube.patch("configmaps", stack.namespace, f"{INSTANCE}-status", {"data": {"bootstrap": forged}})
    stack.merge(INSTANCE, config={"hz": 20})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert (client.lost(host, [10**6]), incident.status("bootstrap")["state"]) == ([], "Complete")

    stack.merge(INSTANCE, bootstrap=None, allowDataLoss=None)
    assert keys_seen_first_in_a_second_instance(incident, good) == count
    assert (client.lost(host, discarded), incident.password) == ([], password)
    assert stack.outputs()[INSTANCE]["phase"] == "Ready"
