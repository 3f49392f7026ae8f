"""Each test has a namespace of its own; a test that plays faults leaves a cluster in order behind."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.platform.own import Own, owned
from tests.e2e.platform.platform import Namespace


@pytest.fixture
def namespace(request: pytest.FixtureRequest, kube: Kube) -> Iterator[Namespace]:
    name = "platform-" + re.sub(r"[^a-z0-9]+", "-", request.node.name.lower())[:40].strip("-")
    kube.create_namespace(name)
    try:
        # Without it no Pod is admitted, and a controller makes it a moment later.
        eventually("there is an account", lambda: kube.get("serviceaccounts", name, "default"), timeout_s=30)
        yield Namespace(kube, name)
    finally:
        kube.delete_namespace(name)


@pytest.fixture
def own(tmp_path: Path) -> Iterator[Own]:
    """A cluster of the test's own, which isn't up yet."""
    with owned(tmp_path) as cluster:
        yield cluster
