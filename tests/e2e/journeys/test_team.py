"""Journey: a team deploys all three topologies with TLS from its own program, as its CI would.

The program imports the installed package and brings its own Kubernetes provider. The deployer has only the Role from
the documentation, and the policy pack checks every change with the staging profile. It reaches the API server
through a relay that adds a round trip of 50 ms.
"""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dev.bench.relay import Relay, distant_api_server
from tests.e2e.harness import dataset, replication, source
from tests.e2e.harness.certificates import SECRET, TlsSecret, await_renewed, served_certificates
from tests.e2e.harness.client import Client, service
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.environment import CHECKOUT, VERSION
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks, passwords
from tests.e2e.harness.program import Stack
from tests.e2e.harness.rbac import write_deployer_kubeconfig
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys import steps
from valkey_components.config.versions import RELEASES

PROGRAM = '''
"""An application's program. It has a module named `components`, which must not clash with the package."""

import components
import pulumi
import pulumi_kubernetes as kubernetes
import valkey_components as valkey

assert components.NAME
TOPOLOGIES = {
    "cluster": (valkey.ValkeyCluster, valkey.ClusterArgs),
    "failover": (valkey.ValkeyFailover, valkey.FailoverArgs),
    "replica": (valkey.ValkeyReplica, valkey.ReplicaArgs),
}
config = pulumi.Config("valkey")
target = config.require_object("kubernetes")
provider = kubernetes.Provider("team", context=target["context"])
for name, spec in config.require_object("instances").items():
    component, args = TOPOLOGIES[spec.pop("architecture")]
    options = pulumi.ResourceOptions(providers=[provider])
    pulumi.export(name, component(name, args(namespace=target["namespace"], **spec), options).summary)
'''
POLICY_PACK = ("--policy-pack", "policies", "--policy-pack-config", "policies/profiles/staging.json")
ROUND_TRIP_S = 0.05
NOT_BLOCKED = {"key": "blocked", "operator": "DoesNotExist"}
#: `agent: {}` selects the default agent image, which the other journeys replace with one that starts faster.
COMMON: dict[str, Any] = {
    "version": RELEASES[VERSION],
    "replicas": 1,
    "agent": {},
    "exporter": {},
    "persistence": steps.RETAINED_VOLUMES,
    "networking": {
        "tls": {"certificate": {"secretName": SECRET}, "clientAuth": "optional"},
        "policy": {"clients": [{"podSelector": {"matchExpressions": [NOT_BLOCKED]}}], "egress": True},
    },
}
SPECS = {
    "sessions": tiny(**COMMON),
    "cache": replication.small(replication.REPLICA, **COMMON),
    "orders": replication.small(replication.FAILOVER, **COMMON, bootstrap={"source": source.SPEC}),
}


@pytest.fixture(scope="module")
def certificates(module_sandbox: Sandbox, kube: Kube) -> TlsSecret:
    return TlsSecret(module_sandbox, kube, module_sandbox.folder, instances=list(SPECS))


@pytest.fixture(scope="module")
def relay(module_sandbox: Sandbox, kube: Kube, certificates: TlsSecret) -> Iterator[Relay]:
    """The relay in the deployer's kubeconfig. `certificates` has created the namespace."""
    kubeconfig = module_sandbox.folder / "kubeconfig"
    write_deployer_kubeconfig(kube, module_sandbox.namespace, kubeconfig)
    with distant_api_server(kubeconfig, kubeconfig, ROUND_TRIP_S) as relay:
        yield relay


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox, installed: Path, relay: Relay) -> Stack:
    """The team's stack before its first update, with a copy of the policy pack in the project."""
    stack = module_sandbox.stack(main=PROGRAM, site=installed)
    stack.configure(SPECS)
    stack.env["KUBECONFIG"] = str(module_sandbox.folder / "kubeconfig")

    shutil.copytree(CHECKOUT / "policies", stack.project / "policies")
    profile = stack.project / POLICY_PACK[-1]
    rules = json.loads(profile.read_text())
    rules["image-pinned"]["require"] = "line"  # The tag of the default agent image has no patch version.
    profile.write_text(json.dumps(rules))
    return stack


@pytest.fixture(scope="module")
def legacy_data(kube: Kube, stack: Stack) -> dict[str, dataset.Value]:
    """The contents of the server that `orders` is filled from."""
    return source.deploy_source(kube, stack.namespace)


@pytest.fixture(scope="module")
def deployment(
    module_sandbox: Sandbox, kube: Kube, stack: Stack, legacy_data: dict[str, dataset.Value]
) -> Deployment[Cluster | replication.ReplicationGroup]:
    """The deployed instances, each with a client that verifies the server's certificate and host name."""
    result = stack.up(*POLICY_PACK, timeout_s=ROLLOUT_TIMEOUT_S)
    assert "[mandatory]" not in result.output
    assert f"restored {len(legacy_data)} keys from the source {source.NAME}:6379" in result.output
    clients = {
        name: replication.client_of(module_sandbox, stack, instance=name, name=f"{name}-client", tls=SECRET)
        for name in SPECS
    }
    instances = (
        Cluster(kube, stack, clients["sessions"]),
        replication.ReplicationGroup(
            module_sandbox, stack, clients["cache"], replication.REPLICA, replicas=1, name="cache"
        ),
        replication.ReplicationGroup(
            module_sandbox, stack, clients["orders"], replication.FAILOVER, 1, sentinels=3, name="orders"
        ),
    )
    return Deployment(stack, instances)


def test_policy_pack_rejects_missing_tls_and_a_plaintext_password(stack: Stack, kube: Kube) -> None:
    stack.merge("cache", networking=None)
    stack.run("config", "set", "--secret", "app:dbPassword", "hunter2")
    stack.run("config", "set", "--secret", "--path", "app:queue.password", "hunter3")
    stack.run("config", "set", "--plaintext", "app:mailPassword", "hunter4")
    # `--stack` overrides the variable, so the pack must not read the state of that other stack.
    refused = stack.run("preview", *POLICY_PACK, expect=None, PULUMI_STACK="other")
    steps.assert_refused(refused, "[mandatory] tls", "cache", "app:mailPassword in plain text")
    for text in ("app:dbPassword", "app:queue", "hunter2", "hunter3", "cannot read the previous state"):
        assert text not in refused.output
    assert kube.items("statefulsets", stack.namespace) == []
    stack.configure(SPECS)


def test_first_up_with_the_documented_role(deployment: Deployment[Any]) -> None:
    for instance in deployment.instances:
        instance.ready()
    deployment.write(500)
    deployment.assert_nothing_lost()
    stack = deployment.stack
    statuses = json.loads(stack.valkeyctl("status", "--namespace", stack.namespace, "--exit-code", "--json"))
    assert {status["instance"] for status in statuses} == set(SPECS)


def test_bootstrap_copied_the_legacy_server(
    deployment: Deployment[Any], legacy_data: dict[str, dataset.Value], kube: Kube
) -> None:
    stack = deployment.stack
    with dataset.primaries(kube, stack.namespace, "orders") as servers:
        assert dataset.read_fixed(servers) == legacy_data
    assert source.PASSWORD not in json.dumps([stack.export(), *(result.output for result in stack.results)])
    # The later steps keep the key `bootstrap`, and would fail if it ran again.
    source.remove_source(kube, stack.namespace)


def test_exporters_and_agents_serve_metrics(deployment: Deployment[Any]) -> None:
    steps.scrape_metrics(deployment, tls=True)


def test_second_up_changes_nothing(deployment: Deployment[Any], relay: Relay) -> None:
    before = relay.round_trips
    assert deployment.stack.up("--expect-no-changes").changes() == {}
    assert relay.round_trips - before > 10, "the update bypassed the relay"


def test_plaintext_connections_and_undeclared_clients_are_rejected(deployment: Deployment[Any], kube: Kube) -> None:
    output = deployment.stack.outputs()["cache"]
    client = Client(kube, deployment.stack.namespace, output, name="plaintext")
    eventually("the NetworkPolicy admits the new Pod", lambda: client.connects("cache-rw", 6379), timeout_s=60)
    with pytest.raises(AssertionError, match="ConnectionError"):
        client.count(service("cache-rw"))
    kube.patch("pods", deployment.stack.namespace, "plaintext", {"metadata": {"labels": {"blocked": "yes"}}})
    ports = {"sessions": 6379, "cache-rw": 6379, "orders-rw": 6379, "orders-sentinel": 26379}
    eventually(
        "the NetworkPolicies block the client",
        lambda: not any(client.connects(host, port) for host, port in ports.items()),
        timeout_s=steps.TIMEOUT_S,
    )
    client.remove()


def test_renewed_certificate_is_loaded_without_restarting_servers(
    deployment: Deployment[Any], certificates: TlsSecret, kube: Kube
) -> None:
    namespace, processes = deployment.stack.namespace, steps.process_ids(deployment)
    before = served_certificates(kube, namespace)
    assert len(before) == 9, "six servers and three Sentinels"
    with deployment.writing(must_recover=True):
        certificates.renew()
        await_renewed(kube, namespace, before)
        for instance in deployment.instances:
            instance.healed()
    assert steps.process_ids(deployment) == processes
    deployment.assert_nothing_lost()


def test_rolling_restart_with_a_new_setting(deployment: Deployment[Any]) -> None:
    before = deployment.pod_uids()
    deployment.change(restart="first", config={"hz": 20})
    with deployment.writing(must_recover=True):
        deployment.stack.up(*POLICY_PACK, timeout_s=ROLLOUT_TIMEOUT_S)
        for instance in deployment.instances:
            instance.ready()
    assert set(deployment.pod_uids().values()).isdisjoint(before.values())
    assert steps.config_values(deployment, "hz") == {"20"}
    deployment.assert_nothing_lost()


def test_policy_pack_rejects_deleting_an_instance(deployment: Deployment[Any]) -> None:
    stack = deployment.stack
    specs = {name: stack.spec(name) for name in SPECS}
    stack.configure({name: spec for name, spec in specs.items() if name != "orders"})
    steps.assert_refused(stack.run("preview", *POLICY_PACK, expect=None), "[mandatory] data-kept", "orders-s0")
    stack.configure(specs)


def test_no_password_is_readable_outside_its_secret(deployment: Deployment[Any], kube: Kube) -> None:
    stack = deployment.stack
    # The most verbose log contains every message between the engine and the providers.
    stack.run("preview", "--diff", "-v=11", "--logtostderr")
    assert leaks(kube, stack, stack.namespace, passwords(kube, stack)) == []


def test_destroy_with_the_documented_role(deployment: Deployment[Any], kube: Kube) -> None:
    stack = deployment.stack
    stack.destroy()
    assert stack.resources() == []
    eventually(
        "the workloads are deleted",
        lambda: not steps.object_uids(kube, stack.namespace, "statefulsets", "services", "roles"),
        timeout_s=steps.TIMEOUT_S,
    )
