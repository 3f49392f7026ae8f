"""Tests of what the preview, the update and `status` report about the expansion of PVCs."""

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.ownership import owned
from tests.unit.operations.changes import change
from tests.unit.operations.preflight.inputs import SENTINELS, SERVERS, Object, storage_inputs
from tests.unit.providers.instance import NAMESPACE, OWNER
from valkeyctl.cli.volumes import expansion_conditions
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.expansion import ExpansionState, expansion_of
from valkeyctl.operations.apply.preparation import expansion
from valkeyctl.operations.apply.preparation.expansion import ExpansionFailedError, expand_claims
from valkeyctl.operations.check.persistence.storage import warn_of_unfinished_expansions
from valkeyctl.operations.report.preflight import preview

CLAIMS = f"{NAMESPACE}/persistentvolumeclaims"
CLAIM = f"{CLAIMS}/data-{SERVERS}-0"


def status(*conditions: str, capacity: str = "1Gi", verdict: str = "", attempted: str = "4Gi") -> Object:
    return {
        "phase": "Bound",
        "capacity": {"storage": capacity},
        "conditions": [{"type": name, "status": "True", "message": "disk quota exceeded"} for name in conditions],
        "allocatedResources": {"storage": attempted},
        "allocatedResourceStatuses": {"storage": verdict} if verdict else {},
    }


EXPANDED = status(capacity="4Gi")
RESIZING = status("Resizing")
FAILING = status("Resizing", "ControllerResizeError")
INFEASIBLE = status("Resizing", "ControllerResizeError", verdict="ControllerResizeInfeasible")


def put_claim(fake: FakeApi, request: str, state: Object, path: str = CLAIM) -> None:
    fake.put(path, {**owned(OWNER, spec={"resources": {"requests": {"storage": request}}}), "status": state})


def driver(fake: FakeApi, *states: Object) -> Callable[[str], None]:
    """Return a stand-in for `Engine.keep_waiting` that gives the PVC the next status after each poll."""
    remaining = list(states)

    def advance(_description: str) -> None:
        fake.objects[CLAIM]["status"] = remaining.pop(0)

    return advance


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expansion, "SLOW_POLL_S", 0.0)


def grow(fake: FakeApi, engine: Mock, old: int = 1, new: int = 4, timeout_s: float = 600) -> None:
    expand_claims(change(storage_inputs(fake, old), {**storage_inputs(fake, new), "timeout_s": timeout_s}, engine))


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (EXPANDED, None),
        (status(capacity="5Gi"), None),
        ({"phase": "Pending"}, None),
        (status(), ExpansionState.REQUESTED),
        (RESIZING, ExpansionState.RESIZING),
        (status("FileSystemResizePending"), ExpansionState.AWAITING_NODE),
        (status("FileSystemResizePending", "NodeResizeError"), ExpansionState.FAILING),
        (status("ControllerResizeError", verdict="NodeResizePending"), ExpansionState.AWAITING_NODE),
        (status("ControllerResizeError", "NodeResizeError", verdict="NodeResizePending"), ExpansionState.FAILING),
        (INFEASIBLE, ExpansionState.INFEASIBLE),
        (status(verdict="NodeResizeFailed"), ExpansionState.INFEASIBLE),
        (status(verdict="ControllerResizeInfeasible", attempted="4Ti"), ExpansionState.FAILING),
    ],
)
def test_state_follows_the_status(state: Object, expected: ExpansionState | None) -> None:
    found = expansion_of(state, "4Gi")
    assert (found and found.state) == expected


def test_success_is_reported_once_the_status_shows_it_also_after_a_transient_error(fake: FakeApi) -> None:
    put_claim(fake, "1Gi", status())
    grow(fake, engine := Mock(keep_waiting=driver(fake, RESIZING, FAILING, EXPANDED)))
    engine.info.assert_called_once_with("expanded 1 PVC to 4Gi")
    engine.warn.assert_not_called()


def test_pending_expansion_is_named_by_the_update_and_by_every_preview(fake: FakeApi) -> None:
    put_claim(fake, "1Gi", RESIZING)
    grow(fake, engine := Mock(), timeout_s=0)
    engine.info.assert_not_called()
    assert "1Gi of the requested 4Gi" in engine.warn.call_args.args[0]

    inputs = storage_inputs(fake, 4)
    warn_of_unfinished_expansions(change(inputs, inputs, engine := Mock()))
    assert f"data-{SERVERS}-0: 1Gi of the requested 4Gi" in engine.warn.call_args.args[0]
    assert not preview(change(inputs, inputs)), "an update could do nothing about it"
    put_claim(fake, "4Gi", EXPANDED)
    warn_of_unfinished_expansions(change(inputs, inputs, engine := Mock()))
    engine.warn.assert_not_called()


@pytest.mark.parametrize(("state", "timeout_s"), [(INFEASIBLE, 600), (FAILING, 0)])
def test_resize_error_fails_the_update(fake: FakeApi, state: Object, timeout_s: float) -> None:
    put_claim(fake, "1Gi", status())
    with pytest.raises(ExpansionFailedError, match="disk quota exceeded"):
        grow(fake, Mock(keep_waiting=driver(fake, state)), timeout_s=timeout_s)


def test_error_after_an_update_fails_the_next_one(fake: FakeApi) -> None:
    put_claim(fake, "4Gi", FAILING)
    inputs = storage_inputs(fake, 4)
    assert preview(change(inputs, inputs))
    with pytest.raises(ExpansionFailedError):
        grow(fake, Mock(), old=4)


def test_driver_that_expands_only_offline_gets_its_pause_and_the_resume(fake: FakeApi) -> None:
    put_claim(fake, "4Gi", FAILING)
    running = storage_inputs(fake, 4)
    paused = {**running, "paused": True}
    with pytest.raises(ExpansionFailedError) as raised:
        expand_claims(change(running, running))
    assert "`paused: true`" in raised.value.render()
    for olds, news in ((running, paused), (paused, paused), (paused, running)):
        expand_claims(change(olds, news))
    put_claim(fake, "4Gi", status("ControllerResizeError", "FileSystemResizePending", verdict="NodeResizePending"))
    expand_claims(change(running, running))


def test_pause_with_a_larger_size_does_not_wait_for_a_failing_driver(fake: FakeApi) -> None:
    put_claim(fake, "1Gi", status())
    engine = Mock(keep_waiting=driver(fake, FAILING))
    expand_claims(change(storage_inputs(fake, 1), {**storage_inputs(fake, 4), "paused": True}, engine))
    assert "still pending" in engine.warn.call_args.args[0]


def test_failed_expansion_can_be_reverted_or_retried_with_a_smaller_size(fake: FakeApi) -> None:
    put_claim(fake, "4Gi", INFEASIBLE)
    grow(fake, engine := Mock(), new=1)
    assert engine.mock_calls == []
    grow(fake, engine := Mock(keep_waiting=driver(fake, status(capacity="2Gi"))), new=2)
    engine.info.assert_called_once_with("expanded 1 PVC to 2Gi")


def test_status_names_the_expansions_of_its_servers_and_sentinels(fake: FakeApi) -> None:
    discovery = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    put_claim(fake, "4Gi", EXPANDED)
    put_claim(fake, "4Gi", INFEASIBLE, f"{CLAIMS}/data-other-s0-0")
    assert expansion_conditions(discovery) == ()
    put_claim(fake, "4Gi", RESIZING, f"{CLAIMS}/data-{SENTINELS}-0")
    assert [condition.reason for condition in expansion_conditions(discovery)] == ["ResizePending"]
    put_claim(fake, "4Gi", INFEASIBLE)
    (condition,) = expansion_conditions(discovery)
    assert (condition.reason, "disk quota exceeded" in condition.message) == ("ResizeFailed", True)
