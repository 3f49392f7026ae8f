"""The members that a password rotation waits for."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.unit.agent.fakes import OTHER, make_environment
from valkeyctl.agent.config import passwords, render, sync
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiUnreachableError

EXISTING_POD = {
    "metadata": {
        "name": f"t-{OTHER}",
        "ownerReferences": [{"kind": "StatefulSet", "name": f"t-s{OTHER.shard}", "controller": True}],
    }
}


@pytest.mark.parametrize(
    ("pod", "awaited"),
    [
        pytest.param(EXISTING_POD, True, id="the Pod exists"),
        pytest.param(ApiUnreachableError("timed out"), True, id="the API server is unreachable"),
        pytest.param(None, False, id="the Pod was deleted"),
        pytest.param(ApiForbiddenError("forbidden", status=403), False, id="a scale-in removed the Pod from the Role"),
    ],
)
def test_rotation_does_not_wait_for_removed_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pod: object, *, awaited: bool
) -> None:
    monkeypatch.setattr(passwords, "connect_authenticated", Mock(side_effect=ConnectionRefusedError))
    runtime, api = Mock(environment=make_environment(tmp_path)), Mock()
    render.write(runtime.environment)
    runtime.peers.addresses.return_value = {OTHER: "127.9.0.2"}
    api.with_timeout.return_value.find.side_effect = [pod]
    config_sync = sync.ConfigSync(runtime, variables={})
    config_sync._api = api
    assert list(config_sync._passwords._members_without("default", b"new")) == ([str(OTHER)] if awaited else [])
