"""The recoveries in docs/how-to/restore.md, step by step. Each disaster hits another topology."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from dev.local.toolchain import rclone, servers
from tests.e2e.harness import dataset, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.program import CONTEXT, PulumiError
from tests.e2e.harness.s3 import S3Server, s3_server
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys.steps import assert_refused

pytestmark = pytest.mark.xdist_group("disasters")

TIMEOUT_S = 180


@pytest.fixture(scope="module")
def s3(module_sandbox: Sandbox) -> Iterator[S3Server]:
    with s3_server(module_sandbox) as server:
        yield server


class Production:
    """A deployed instance with the fixed dataset and one backup."""

    def __init__(self, sandbox: Sandbox, s3: S3Server, spec: dict[str, Any]) -> None:
        self.kube, self.namespace, self.s3 = sandbox.kube, sandbox.namespace, s3
        backup = {"schedule": "never", "destination": s3.destination(), "retention": {"count": 1}}
        self.stack = stack = sandbox.stack("prod", config={**spec, "backup": backup})
        tools = (str(tool.parent) for tool in (rclone.ensure(), servers.binary("9.1")))
        stack.env["PATH"] = os.pathsep.join((stack.env["PATH"], *tools))
        stack.env |= s3.client_variables
        self.create_namespace()
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        with dataset.primaries(self.kube, self.namespace, INSTANCE) as primaries:
            dataset.write_fixed(primaries)
        self.data, self.backup = self.contents(), self.run("create")
        assert self.data

    def run(self, command: str, *options: str) -> dict[str, Any]:
        return json.loads(self.stack.valkeyctl("backup", command, INSTANCE, "-n", self.namespace, "--json", *options))

    def run_locally(self, command: str, *options: str) -> dict[str, Any]:
        return self.run(command, "--config-file", str(self.stack.config_file), *options)

    def contents(self) -> dict[str, dataset.Value]:
        with dataset.primaries(self.kube, self.namespace, INSTANCE) as primaries:
            return dataset.read_fixed(primaries)

    def create_namespace(self) -> None:
        self.kube.create_namespace(self.namespace, **{"pod-security.kubernetes.io/enforce": "restricted"})
        self.s3.grant(self.namespace)

    def lose_namespace(self) -> None:
        self.kube.delete_namespace(self.namespace)
        for pod in self.kube.items("pods", self.namespace):
            self.kube.delete("pods", self.namespace, pod["metadata"]["name"], grace_s=1)
        eventually("the namespace is gone", lambda: self.kube.namespace(self.namespace) is None, timeout_s=TIMEOUT_S)

    def assert_empty_start_is_refused(self) -> None:
        result = self.stack.up("--refresh", expect=None, timeout_s=ROLLOUT_TIMEOUT_S)
        assert_refused(result, self.backup["name"], "bootstrap", "allowDataLoss")

    def restore(self) -> None:
        """Follow restore.md#recover-a-lost-namespace from step 2."""
        assert [backup["name"] for backup in self.run_locally("list")["backups"]] == [self.backup["name"]]
        assert self.run_locally("verify")["keys"] == len(self.data)
        self.stack.merge(INSTANCE, bootstrap={"backup": {"name": "latest"}})
        self.stack.up("--refresh", timeout_s=ROLLOUT_TIMEOUT_S)
        assert self.contents() == self.data

    def assert_next_backup_replaces_the_last(self, *options: str) -> None:
        """Take a backup, and delete the earlier ones, which is refused unless they are of the instance's series."""
        self.backup = self.run("create", *options)
        for earlier in self.run("list")["backups"][:-1]:
            self.stack.valkeyctl("backup", "delete", INSTANCE, earlier["name"], "-n", self.namespace, "--yes")
        assert self.s3.shell(f"cd {self.namespace}/{INSTANCE} && echo */*.json").split() == [
            f"{self.backup['name']}/manifest.json"
        ]


def assert_tenant_must_name_the_origin(sandbox: Sandbox, prod: Production) -> None:
    """Deploy a namesake in another namespace with the same `path`, and restore `latest` into it."""
    namespace = f"{prod.namespace}-b"
    destination = prod.s3.destination(path=f"{prod.namespace}/{INSTANCE}")
    foreign_backup = f"{prod.backup['name']} of {prod.namespace}/{INSTANCE}"
    tenant = sandbox.stack(
        "tenant", namespace=namespace, config=tiny(replicas=0, backup={"schedule": "never", "destination": destination})
    )
    prod.kube.create_namespace(namespace)
    prod.s3.grant(namespace)
    assert f"from another namespace: {foreign_backup}" in tenant.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    with pytest.raises(PulumiError, match="has no backup"):
        tenant.valkeyctl("backup", "verify", INSTANCE, "-n", namespace)

    tenant.merge(INSTANCE, bootstrap={"backup": {"name": "latest"}})
    assert_refused(tenant.up(expect=None, timeout_s=ROLLOUT_TIMEOUT_S), "has no backup", foreign_backup)

    # The second instance is a new cluster, so a Job also reads the backup's slot layout.
    tenant.merge(INSTANCE, bootstrap=None)
    tenant.change("clone", tiny(replicas=0, bootstrap={"backup": destination}))
    assert f"read backup {foreign_backup}" in tenant.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    for instance, expected in ((INSTANCE, {}), ("clone", prod.data)):
        with dataset.primaries(prod.kube, namespace, instance) as primaries:
            assert dataset.read_fixed(primaries) == expected


def return_to_an_older_version(prod: Production) -> None:
    """Copy once for upgrade.md#return-to-an-older-version, at first without the setting that it names."""
    source = {"host": INSTANCE, "passwordSecret": {"name": f"{INSTANCE}-auth"}}
    prod.stack.change("older", tiny(replicas=0, version="8.1", bootstrap={"source": source}))
    assert_refused(prod.stack.run("preview", expect=None), "cannot read the data of Valkey 9.1", "rdb-version-check")
    prod.stack.merge("older", config={"rdb-version-check": "relaxed"})
    prod.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    with dataset.primaries(prod.kube, prod.namespace, "older") as primaries:
        assert dataset.read_fixed(primaries) == prod.data


def test_namespace_is_lost_and_the_stack_is_renamed(sandbox: Sandbox, s3: S3Server) -> None:
    prod = Production(sandbox, s3, tiny(replicas=0, persistence={"size": "64Mi"}))
    prod.lose_namespace()
    assert [backup["owner"] for backup in prod.run("list")["backups"]] == [f"organization/valkey/prod/{INSTANCE}"]
    assert_refused(prod.stack.up("--refresh=false", expect=None), "pulumi up --refresh")
    prod.create_namespace()
    prod.assert_empty_start_is_refused()
    prod.restore()

    prod.stack.run("stack", "rename", "renamed")
    prod.stack.name = "renamed"
    prod.stack.up()
    prod.assert_next_backup_replaces_the_last()
    assert "/renamed/" in prod.backup["owner"]
    assert_tenant_must_name_the_origin(sandbox, prod)
    return_to_an_older_version(prod)


def test_kubernetes_cluster_is_lost(sandbox: Sandbox, s3: S3Server, tmp_path: Path) -> None:
    """The old context leads to a closed port, and the backup gets another cluster ID."""
    prod = Production(sandbox, s3, replication.small(replication.FAILOVER, replicas=1))
    stack, kubeconfig = prod.stack, yaml.safe_load(Path(prod.stack.env["KUBECONFIG"]).read_text())
    prod.lose_namespace()
    manifest = f"{prod.namespace}/{INSTANCE}/{prod.backup['name']}/manifest.json"
    cluster_id, text = (prod.kube.namespace("kube-system") or {})["metadata"]["uid"], s3.shell(f"cat {manifest}")
    assert cluster_id in text
    s3.shell(f"echo '{text.replace(cluster_id, 'lost')}' > {manifest}")
    old = next(entry["context"] for entry in kubeconfig["contexts"] if entry["name"] == CONTEXT)
    kubeconfig["contexts"].append({"name": "new-cluster", "context": dict(old)})
    kubeconfig["clusters"].append({"name": "lost", "cluster": {"server": "https://127.0.0.1:1"}})
    old["cluster"] = "lost"
    stack.env["KUBECONFIG"] = str(tmp_path / "kubeconfig")
    (tmp_path / "kubeconfig").write_text(yaml.safe_dump(kubeconfig | {"current-context": "new-cluster"}))

    # Unlike a real bucket, this one is reachable only through a port-forward.
    assert prod.run_locally("list", "--context", "new-cluster")["backups"]
    stack.run("stack", "export", "--file", "before-recovery.json")
    stack.run("state", "delete", "--all", "--force", "--yes")
    stack.run("config", "set", "--path", "valkey:kubernetes.context", "new-cluster")
    prod.create_namespace()
    prod.assert_empty_start_is_refused()
    prod.restore()
    rehearsal = prod.run("create")
    assert [backup["name"] for backup in prod.run("list")["backups"]] == [prod.backup["name"], rehearsal["name"]]
    prod.assert_next_backup_replaces_the_last("--adopt", prod.backup["series"])
