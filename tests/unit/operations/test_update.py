"""Tests of the state that `pulumi up` reads before it connects to any server."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from valkeyctl.dataplane.cluster.slots.layout import describe_layout, planned_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations import update
from valkeyctl.operations.props import InstanceRef, parse_inputs
from valkeyctl.operations.session import hold_update_lease
from valkeyctl.operations.topology.cluster import ClusterTopology
from valkeyctl.providers.pulumi_compat import PulumiEngine

STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"


def test_status_is_read_after_acquiring_update_lease(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """An agent may form the instance while the update waits for the Lease; its data must then be protected."""
    formed_values: list[bool] = []

    @contextmanager
    def hold_lease(*_: object) -> Generator[None]:
        fake.put(STATUS, owned("o", data={"phase": "Ready", "formed": "true"}))
        yield

    def connect(_topology: ClusterTopology, _api: object, *, formed: bool) -> None:
        formed_values.append(formed)
        raise ValkeyctlError("far enough")

    monkeypatch.setattr(update, hold_update_lease.__name__, hold_lease)
    monkeypatch.setattr(ClusterTopology, "connect", connect)
    ref = InstanceRef("valkey", "sessions", "o", kubeconfig=fake.kubeconfig)
    desired = parse_inputs({**vars(ref), "shards": 3, "replicas": 1, "layout": describe_layout(planned_layout(3))})
    with pytest.raises(ValkeyctlError, match="far enough"):
        update.update(ClusterTopology(desired), PulumiEngine(None))
    assert formed_values == [True]
