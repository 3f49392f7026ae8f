"""Fixtures for the platform tests: a namespace per test, and a separate local cluster."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.platform.isolated_cluster import IsolatedCluster, isolated_cluster
from tests.e2e.platform.platform import Namespace


@pytest.fixture
def namespace(request: pytest.FixtureRequest, kube: Kube) -> Iterator[Namespace]:
    name = "platform-" + re.sub(r"[^a-z0-9]+", "-", request.node.name.lower())[:40].strip("-")
    kube.create_namespace(name)
    try:
        # Pods are rejected until a controller has created the default ServiceAccount.
        eventually(
            "the default ServiceAccount exists", lambda: kube.get("serviceaccounts", name, "default"), timeout_s=30
        )
        yield Namespace(kube, name)
    finally:
        kube.delete_namespace(name)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[IsolatedCluster]:
    """Provide a separate local cluster that has not been started yet."""
    with isolated_cluster(tmp_path) as isolated:
        yield isolated
