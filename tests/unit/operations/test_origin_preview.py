"""The preview of an origin that the deployer cannot read."""

from unittest.mock import Mock

import pytest

from tests.unit.operations.changes import assignment
from valkeyctl.backup.storage import NotFoundError
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.steps.bootstrap import preview
from valkeyctl.operations.steps.bootstrap.estimate import NotReadableError


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch, error: ValkeyctlError) -> Mock:
    """Return the log of a preview in which reading the origin raises `error`."""
    monkeypatch.setattr(preview, "kube_client", Mock())
    monkeypatch.setattr(preview, "_creator", Mock())
    monkeypatch.setattr(preview, "estimate", Mock(side_effect=error))
    engine = Mock()
    preview.preview_first_sync(assignment({"layout": {"s0": "0-16383"}}), Mock(address="old:6379"), engine)
    return engine.log_planned


@pytest.mark.parametrize("error", [NotFoundError("there is no complete backup", remedy="Check `path`.")])
def test_error_is_a_warning_with_its_remedy(log: Mock) -> None:
    (line,) = log.call_args.args
    assert "will fail" in line
    assert line.endswith("there is no complete backup. Check `path`.")
    assert log.call_args.kwargs == {"warn": True}


@pytest.mark.parametrize("error", [NotReadableError("only a Pod can read a PVC")])
def test_origin_for_pods_only_has_an_unknown_size(log: Mock) -> None:
    assert "size unknown" in log.call_args.args[0]
    assert not log.call_args.kwargs.get("warn")
