"""Tests of what an update and its preview derive from their inputs and the status, without any server."""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import pytest
from pulumi.runtime import rpc

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from valkeyctl.dataplane.cluster.slots.layout import describe_layout, planned_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Plan, PlanLine, Steps
from valkeyctl.operations.apply import update
from valkeyctl.operations.inputs.props import InstanceRef, changed, parse_inputs
from valkeyctl.operations.inputs.session import hold_update_lease
from valkeyctl.operations.steps.updater import DriftObservation, data_loss_blocker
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

    def connect(_topology: ClusterTopology, _api: object, *, formed: bool, **_: object) -> None:
        formed_values.append(formed)
        raise ValkeyctlError("far enough")

    monkeypatch.setattr(update, hold_update_lease.__name__, hold_lease)
    monkeypatch.setattr(ClusterTopology, "connect", connect)
    ref = InstanceRef("valkey", "sessions", "o", kubeconfig=fake.kubeconfig)
    desired = parse_inputs({**vars(ref), "shards": 3, "replicas": 1, "layout": describe_layout(planned_layout(3))})
    with pytest.raises(ValkeyctlError, match="far enough"):
        update.update(ClusterTopology(desired), PulumiEngine(None))
    assert formed_values == [True]


DATA_LOSS, OTHER = Blocked("slots 0-5460 have no owner", "Set `allowDataLoss`."), Blocked("a foreign node", "")


@pytest.mark.parametrize(
    ("without_consent", "with_consent", "expected"),
    [
        (DATA_LOSS, Done(), DATA_LOSS),
        (Steps((), (), DATA_LOSS), Steps(()), DATA_LOSS),
        (OTHER, OTHER, None),
        (Done(), Done(), None),
    ],
)
def test_blocker_is_data_loss_only_if_consent_removes_it(
    without_consent: Plan[Any], with_consent: Plan[Any], expected: Blocked | None
) -> None:
    assert data_loss_blocker(lambda consent: with_consent if consent else without_consent) == expected


def test_preview_reports_data_loss_once() -> None:
    observation = DriftObservation(
        up_to_date=False,
        todo=(PlanLine("any text", blocked=DATA_LOSS), PlanLine(DATA_LOSS.reason), PlanLine("other", blocked=OTHER)),
        data_loss=DATA_LOSS,
    )
    assert observation.steps == (DATA_LOSS.reason, "other")
    assert DATA_LOSS.reason in observation.describe_data_loss(allowed=True)
    assert DATA_LOSS.remedy in observation.describe_data_loss(allowed=False)
    for allowed in (False, True):
        assert "inPlace" in observation.describe_data_loss(allowed=allowed, has_backups=True)


def test_kubeconfig_is_hidden_in_str_and_repr() -> None:
    inputs = parse_inputs({"layout": {"s0": "0-16383"}, "replicas": 1, "kubeconfig": "token: very-secret"})
    assert inputs.ref.kubeconfig is not None
    assert "very-secret" not in f"{inputs}{inputs!r}{inputs.ref}"


@pytest.mark.parametrize(
    ("old", "new", "differs"),
    [
        (3, 3.0, False),
        (None, None, False),
        ({"a": 1, "b": None}, {"a": 1.0}, False),
        ([1, {"x": None}], [1.0, {}], False),
        (3, 4.0, True),
        (None, {"0": "0-1"}, True),
        ("a", rpc.UNKNOWN, True),
        ({"a": ["x"]}, {"a": [rpc.UNKNOWN]}, True),
    ],
)
def test_changed_compares_normalized_values(old: object, new: object, differs: bool) -> None:  # noqa: FBT001 - a table
    assert bool(changed({"key": old}, {"key": new}, ["key"])) is differs
