"""Fixtures for the end-to-end tests: per-test sandboxes, shared deployments, and cleanup after injected faults."""

import re
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.harness import pod_processes
from tests.e2e.harness.group_pair import GroupPair, deploy_group_pair
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.platform.platform import local
from tests.support.package import install_package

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


@pytest.fixture(scope="module")
def module_sandbox(
    request: pytest.FixtureRequest, kube: Kube, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Sandbox]:
    """Provide a sandbox that the tests of a module share."""
    label = Path(request.node.name).stem.removeprefix("test_")
    with _sandbox(request.node, kube, tmp_path_factory.mktemp(label), label) as created:
        yield created


@pytest.fixture(scope="module")
def groups(module_sandbox: Sandbox) -> GroupPair:
    """Deploy a `replica` and a `failover` instance in one stack. The module must use an `xdist_group`."""
    return deploy_group_pair(module_sandbox)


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
