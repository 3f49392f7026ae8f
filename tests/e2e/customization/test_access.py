"""`networking.access`: cluster and Sentinel clients outside the Pod network follow redirections and failovers.

The tests share one stack and run in order. `ports` is a TLS cluster behind node ports, `balanced` is a cluster behind
load balancers, and `watched` is a `failover` instance that is exposed while it runs.
"""

import base64
import secrets
import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, cast

import pytest
import valkey
from valkey.cluster import ClusterNode
from valkey.sentinel import Sentinel

from dev.local.cluster.layout import IPV4
from tests.e2e.harness import pod_processes, probe, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.outside import node_address, outside
from tests.e2e.harness.program import Result, Stack
from tests.e2e.harness.sandbox import Sandbox, small
from tests.support.certificates import Authority
from tests.support.specs import INTERNAL_BALANCER

pytestmark = pytest.mark.xdist_group("access")

DOMAIN = "valkey.example.com"
FAILOVER_TIMEOUT_S = 90
KEYS = {f"key:{number}": str(number) for number in range(60)}
#: Kubernetes assigns the lowest node ports only on request.
FIXED_PORT = 30000 + secrets.randbelow(80)
#: Traffic through a Service of either type arrives from the address of a Kubernetes node.
NETWORKING: dict[str, Any] = {
    "policy": {"clients": [{"podSelector": {}}, {"ipBlock": {"cidr": str(IPV4.fabric)}}], "egress": True}
}
BALANCER = {**NETWORKING, "access": INTERNAL_BALANCER}


@dataclass(frozen=True)
class Exposed:
    """The stack, and the clients that reach its instances through the addresses in its outputs."""

    sandbox: Sandbox
    stack: Stack
    authority: Authority
    watched: replication.ReplicationGroup

    def up(self) -> Result:
        return self.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def addresses(self, instance: str) -> dict[str, tuple[str, int]]:
        external = self.stack.outputs()[instance]["endpoints"]["external"]
        return {name: (entry["host"], entry["port"]) for name, entry in external.items()}

    def password(self, secret: str) -> str:
        found = self.sandbox.kube.get("secrets", self.stack.namespace, secret)
        assert found is not None
        return base64.b64decode(found["data"]["password"]).decode()

    def pod_uids(self) -> set[str]:
        pods = self.sandbox.kube.items("pods", self.stack.namespace, "app.kubernetes.io/part-of=valkey")
        return {pod["metadata"]["uid"] for pod in pods}

    def cluster_client(self, instance: str, *seeds: tuple[str, int], **options: Any) -> valkey.ValkeyCluster:
        nodes, password = [ClusterNode(*seed) for seed in seeds], self.password(f"{instance}-auth")
        return outside(
            lambda: valkey.ValkeyCluster(
                startup_nodes=nodes, password=password, decode_responses=True, socket_timeout=3, **options
            )
        )


@pytest.fixture(scope="module")
def exposed(module_sandbox: Sandbox, kube: Kube) -> Iterator[Exposed]:
    namespace, authority = module_sandbox.namespace, Authority(module_sandbox.folder / "ca")
    names = (f"*.ports-headless.{namespace}.svc", f"ports.{namespace}.svc", f"*.{DOMAIN}")
    kube.create_namespace(namespace)
    kube.create("secrets", namespace, {"metadata": {"name": "tls"}, "stringData": authority.secret(*names)})
    access = {"type": "NodePort", "privateNodes": True, "ports": {"s0-0": FIXED_PORT}, "hostnames": {"domain": DOMAIN}}
    stack = module_sandbox.stack()
    stack.configure(
        {
            "ports": small(networking={"access": access, "tls": {"certificate": {"secretName": "tls"}}}),
            "balanced": small(shards=1, replicas=0, allowFewShards=True, networking=BALANCER),
            "watched": replication.small(replication.FAILOVER, replicas=1, networking=NETWORKING),
        }
    )
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    watched = replication.wrap_deployed(module_sandbox, stack, replication.FAILOVER, 1, name="watched")
    resolve = socket.getaddrinfo

    def with_wildcard_record(host: str, *arguments: Any, **options: Any) -> Any:
        return resolve(node_address() if str(host).endswith(DOMAIN) else host, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "getaddrinfo", with_wildcard_record)
        yield Exposed(module_sandbox, stack, authority, watched)


def write_keys(client: Any) -> None:
    assert outside(lambda: all(client.set(key, value) for key, value in KEYS.items()))


def read_keys(client: Any) -> dict[str, str]:
    return outside(lambda: {key: client.get(key) for key in KEYS})


def nodes_of(client: valkey.ValkeyCluster) -> set[tuple[str, int]]:
    return {(node.host, node.port) for node in cast("list[Any]", client.get_nodes())}


def retried(description: str, action: Callable[[], object]) -> None:
    """Repeat an outside client's `action` until it returns a true value, as an application does during a failover."""

    def attempt() -> bool:
        try:
            return bool(outside(action))
        except valkey.ValkeyError, valkey.exceptions.ValkeyClusterException:
            return False

    eventually(description, attempt, timeout_s=FAILOVER_TIMEOUT_S)


def test_tls_cluster_client_follows_a_failover_through_node_ports(exposed: Exposed, kube: Kube) -> None:
    addresses = exposed.addresses("ports")
    assert addresses["s0-0"] == (f"ports-s0-0.{DOMAIN}", FIXED_PORT)
    tls = {"ssl": True, "ssl_ca_certs": str(exposed.authority.ca), "ssl_check_hostname": True}
    client = exposed.cluster_client("ports", addresses["s1-0"], **tls)
    write_keys(client)
    assert nodes_of(client) == set(addresses.values())

    pods = exposed.pod_uids()
    kube.delete("pods", exposed.stack.namespace, "ports-s0-0")
    key = next(key for key in KEYS if client.keyslot(key) < 5000)

    def writes_to_new_primary() -> bool:
        node: Any = client.set(key, KEYS[key]) and client.get_node_from_key(key)
        return (node.host, node.port) == addresses["s0-1"]

    retried("the client writes to the new primary", writes_to_new_primary)
    assert read_keys(client) == KEYS

    def replacement_has_joined() -> bool:
        fresh = exposed.cluster_client("ports", addresses["s1-0"], **tls)
        return nodes_of(fresh) == set(addresses.values())

    # The terminating Pod announces that address too.
    eventually("the Pod is replaced", lambda: bool(exposed.pod_uids() - pods), timeout_s=FAILOVER_TIMEOUT_S)
    retried("the agents attach the new Pod, which announces the same address", replacement_has_joined)


def test_scale_out_and_exposure_replace_no_pod_and_lose_no_write(exposed: Exposed) -> None:
    client = exposed.cluster_client("balanced", exposed.addresses("balanced")["s0-0"])
    write_keys(client)
    pods = exposed.pod_uids()
    exposed.stack.merge("balanced", shards=2)
    exposed.stack.merge("watched", networking={**NETWORKING, "access": {**INTERNAL_BALANCER, "sentinels": True}})
    with exposed.watched.writing() as records:
        exposed.up()
    assert exposed.watched.missing(records) == []
    assert pods < exposed.pod_uids()

    assert read_keys(client) == KEYS, "the client follows MOVED to a node that it did not know"
    assert nodes_of(client) == set(exposed.addresses("balanced").values())
    exposed.stack.run("preview", "--expect-no-changes")


def test_sentinel_client_follows_a_failover_through_load_balancers(exposed: Exposed) -> None:
    addresses, namespace = exposed.addresses("watched"), exposed.stack.namespace
    name, servers = f"{namespace}.watched", {addresses["s0-0"]: "watched-s0-0", addresses["s0-1"]: "watched-s0-1"}
    options: dict[str, Any] = {"socket_timeout": 3, "decode_responses": True}
    login = {**options, "password": exposed.password("watched-auth")}
    sentinels: Any = Sentinel(
        [addresses[f"sentinel-{ordinal}"] for ordinal in range(3)],
        sentinel_kwargs={**options, "password": exposed.password("watched-sentinel")},
        **login,
    )
    client = sentinels.master_for(name)
    write_keys(client)
    retried("the replica has the keys", lambda: client.wait(1, 1000))
    first = outside(lambda: sentinels.discover_master(name))
    (second,) = servers.keys() - {first}
    assert outside(lambda: sentinels.discover_slaves(name)) == [second]

    pod_processes.one(namespace, servers[first], pod_processes.SERVER).kill()
    retried("the Sentinels report the new primary", lambda: sentinels.discover_master(name) == second)
    retried("the client writes again", lambda: client.set("after", "failover"))
    assert read_keys(client) == KEYS
    retried("the old primary is the only replica", lambda: sentinels.discover_slaves(name) == [first])

    def role_behind(service: str) -> str:
        # On a new connection: `-ro` routes to the primary while no replica is in sync.
        with valkey.Valkey(*addresses[service], **login) as plain:
            return cast("dict[str, str]", plain.info("replication"))["role"]

    retried("-rw and -ro follow", lambda: (role_behind("rw"), role_behind("ro")) == ("master", "slave"))


def test_exposed_group_scales_out_and_rolls_without_losing_writes(exposed: Exposed) -> None:
    exposed.stack.merge("watched", replicas=2, restart="once")
    with exposed.watched.writing() as records:
        exposed.up()
    assert exposed.watched.missing(records) == []

    addresses, name = exposed.addresses("watched"), f"{exposed.stack.namespace}.watched"
    password = exposed.password("watched-sentinel")

    def known_servers(ordinal: int) -> list[tuple[str, int]]:
        client: Any = valkey.Valkey(*addresses[f"sentinel-{ordinal}"], password=password, decode_responses=True)
        with client:
            entries = (client.sentinel_master(name), *client.sentinel_slaves(name))
        return sorted((entry["ip"], entry["port"]) for entry in entries)

    servers = sorted(addresses[f"s0-{ordinal}"] for ordinal in range(3))
    assert outside(lambda: [known_servers(ordinal) for ordinal in range(3)]) == [servers] * 3, "one entry per server"


def test_monitored_addresses_cannot_change(exposed: Exposed) -> None:
    access = {"type": "NodePort", "privateNodes": True, "sentinels": True, "hostnames": {"domain": DOMAIN}}
    exposed.stack.merge("watched", networking={**NETWORKING, "access": access})
    assert "while the Sentinels monitor it" in " ".join(exposed.stack.run("preview", expect=-1).output.split())


def test_members_return_to_internal_addresses(exposed: Exposed, kube: Kube) -> None:
    exposed.stack.merge("watched", networking=NETWORKING)
    exposed.stack.merge("balanced", networking={"access": {"hostnames": True}})
    with exposed.watched.writing() as records:
        exposed.up()
    assert exposed.watched.missing(records) == []
    exposed.watched.with_replicas(2).ready()
    services = kube.items("services", exposed.stack.namespace)
    assert {one["metadata"]["name"].partition("-")[0] for one in services if one["spec"]["type"] != "ClusterIP"} == {
        "ports"
    }

    client = exposed.sandbox.client(exposed.stack, instance="balanced", name="balanced-client")
    assert client.lost("balanced", client.write("balanced", 50)) == []
    slots = str(probe.command(kube, exposed.stack.namespace, "balanced-s0-0", "CLUSTER SHARDS"))
    assert "10.97." not in slots
    assert "balanced-s1-0.balanced-headless" in slots
