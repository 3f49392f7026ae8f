"""What one `up` knows when it begins, before anything is asked of a server."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.test_objects import owned
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.slots import describe_layout, planned_layout
from valkeyctl.operations import update
from valkeyctl.operations.props import InstanceRef, parse_inputs
from valkeyctl.operations.session import hold_update_lease
from valkeyctl.operations.topology.cluster import ClusterTopology
from valkeyctl.providers.pulumi_compat import PulumiEngine

STATUS = "/api/v1/namespaces/valkey/configmaps/sessions-status"


def test_what_was_there_is_read_under_the_lease(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """While it was waited for, an agent may have formed the instance: then its data isn't free to be given up."""
    told: list[bool] = []

    @contextmanager
    def held(*_: object) -> Generator[None]:
        fake.put(STATUS, owned("o", data={"phase": "Ready", "formed": "true"}))
        yield

    def opened(_topology: ClusterTopology, _api: object, *, formed: bool) -> None:
        told.append(formed)
        raise ValkeyctlError("far enough")

    monkeypatch.setattr(update, hold_update_lease.__name__, held)
    monkeypatch.setattr(ClusterTopology, "connect", opened)
    place = InstanceRef("valkey", "sessions", "o", kubeconfig=fake.kubeconfig)
    desired = parse_inputs({**vars(place), "shards": 3, "replicas": 1, "layout": describe_layout(planned_layout(3))})
    with pytest.raises(ValkeyctlError, match="far enough"):
        update.update(ClusterTopology(desired), PulumiEngine(None))
    assert told == [True]
