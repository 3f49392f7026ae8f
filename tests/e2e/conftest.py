"""Fixtures for the end-to-end tests: per-test sandboxes, shared deployments, and cleanup after injected faults."""

import re
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.harness import pod_processes
from tests.e2e.harness.client import Client
from tests.e2e.harness.group_pair import GroupPair, deploy_group_pair
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.probe import Node, assert_ready, command, faults, observe, observe_reachable
from tests.e2e.harness.program import Stack
from tests.e2e.harness.replication import ARCHITECTURES, ReplicationGroup
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.platform.platform import local
from tests.package import install_package

_FAILED = pytest.StashKey[str]()


@pytest.fixture(scope="session")
def kube() -> Kube:
    """Return a client for the API server of the local cluster."""
    return Kube()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        # Record the failure on the test and its parents, so that their sandboxes save artifacts at teardown.
        for node in item.listchain():
            node.stash[_FAILED] = f"{node.stash.get(_FAILED, '')}{item.nodeid} ({report.when})\n{report.longreprtext}\n"
    return report


@contextmanager
def _sandbox(node: pytest.Item | pytest.Collector, kube: Kube, folder: Path, label: str) -> Generator[Sandbox]:
    sandbox = Sandbox(kube, folder, label)
    try:
        yield sandbox
    finally:
        try:
            if why := node.stash.get(_FAILED, ""):
                print(f"Logs and Kubernetes objects of the failure: {sandbox.keep(why)}")  # noqa: T201
        finally:
            sandbox.close()


@pytest.fixture
def sandbox(request: pytest.FixtureRequest, kube: Kube, tmp_path: Path) -> Iterator[Sandbox]:
    """Provide a sandbox for one test."""
    label = re.sub(r"^test_", "", request.node.name)
    with _sandbox(request.node, kube, tmp_path, label) as created:
        yield created


@dataclass(frozen=True)
class FormedCluster:
    """A deployed cluster with one replica per shard, shared by several tests.

    `config` is its initial spec, and `nodes` is the state of the nodes right after its first update.
    """

    sandbox: Sandbox
    stack: Stack
    config: dict[str, Any]
    nodes: dict[str, Node]
    client: Client

    @property
    def namespace(self) -> str:
        return self.stack.namespace

    def ensure_ready(self) -> dict[str, Node]:
        """Assert that the cluster is Ready and return its nodes. Run `pulumi up` first if an earlier test broke it."""
        kube = self.sandbox.kube
        shards = self.config["shards"]
        if faults(observe_reachable(kube, self.namespace, INSTANCE), INSTANCE, shards, replicas=1):
            self.stack.up()
        return assert_ready(kube, self.namespace, INSTANCE, shards)

    def reset(self) -> dict[str, Node]:
        """Restore the initial spec, call `ensure_ready`, and flush all keys, which could mask a lost write."""
        self.stack.configure({INSTANCE: self.config})
        nodes = self.ensure_ready()
        for node in nodes.values():
            if node.is_primary:
                command(self.sandbox.kube, self.namespace, node.pod, "FLUSHALL")
        return nodes


@pytest.fixture(scope="module")
def module_sandbox(
    request: pytest.FixtureRequest, kube: Kube, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Sandbox]:
    """Provide a sandbox that the tests of a module share."""
    label = Path(request.node.name).stem.removeprefix("test_")
    with _sandbox(request.node, kube, tmp_path_factory.mktemp(label), label) as created:
        yield created


@pytest.fixture(scope="module")
def formed(request: pytest.FixtureRequest, module_sandbox: Sandbox, kube: Kube) -> FormedCluster:
    """Deploy one cluster per module, with the module's `FORMED` spec or else `small()`.

    The module must use an `xdist_group`, so that one worker runs all of its tests.
    """
    return _formed(module_sandbox, kube, getattr(request.module, "FORMED", small()))


def _formed(sandbox: Sandbox, kube: Kube, config: dict[str, Any]) -> FormedCluster:
    stack = sandbox.stack(config=config)
    stack.up()
    nodes = observe(kube, stack.namespace, INSTANCE)
    return FormedCluster(sandbox, stack, config, nodes, sandbox.client(stack))


@pytest.fixture(scope="module")
def shared_cluster(
    request: pytest.FixtureRequest, kube: Kube, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[..., FormedCluster]]:
    """Provide `shared_cluster(**changes)`, which returns a cluster with the spec `small(**changes)`, cached per module.

    A reused cluster is reset with `FormedCluster.reset`. Tests that share a cluster must be in the same `xdist_group`.
    """
    created: dict[str, FormedCluster] = {}
    with ExitStack() as sandboxes:

        def get(**changes: object) -> FormedCluster:
            key = repr(sorted(changes.items()))
            if key in created:
                created[key].reset()
                return created[key]
            label = Path(request.node.name).stem.removeprefix("test_")
            sandbox = sandboxes.enter_context(_sandbox(request.node, kube, tmp_path_factory.mktemp(label), label))
            created[key] = _formed(sandbox, kube, small(**changes))
            return created[key]

        yield get


@pytest.fixture(scope="module")
def groups(module_sandbox: Sandbox) -> GroupPair:
    """Deploy a `replica` and a `failover` instance in one stack. The module must use an `xdist_group`."""
    return deploy_group_pair(module_sandbox)


@pytest.fixture(params=ARCHITECTURES)
def group(request: pytest.FixtureRequest, groups: GroupPair) -> ReplicationGroup:
    """Run the test once for each instance of `groups`. The test must leave the instance Ready."""
    return next(item for item in groups.instances if item.architecture == request.param)


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install the wheel into a folder of its own, and return that folder."""
    return install_package(tmp_path_factory.mktemp("package"))


@pytest.fixture
def frozen_processes() -> Iterator[list[pod_processes.Process]]:
    """Provide a list for the processes that a test suspends, and resume them at teardown."""
    frozen: list[pod_processes.Process] = []
    yield frozen
    for process in frozen:
        process.thaw()


@pytest.fixture
def repaired() -> Iterator[None]:
    """Restore the local cluster after a test that injects node or network faults. Fail if that is not possible."""
    yield
    result = local("up")
    assert result.code == 0, result.err
