"""How long roles may take to move before a cluster gets fewer replicas."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from tests.unit.dataplane.cluster.views import formed
from valkeyctl.dataplane.model import Spec
from valkeyctl.dataplane.slots import planned_layout
from valkeyctl.operations import scale_in
from valkeyctl.operations.rollout import EXTRA_SWITCHOVER_S

SHARDS = 3


@pytest.mark.parametrize(("leaving", "more"), [(0, 0), (1, 0), (3, 2)])
def test_each_role_that_moves_after_the_first_has_its_own_time(
    leaving: int, more: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = Spec("t", SHARDS, 2, planned_layout(SHARDS), formed=True)
    view = formed(replace(spec, primaries=dict.fromkeys(range(leaving), 2))).view()
    found: Any = SimpleNamespace(api=None, directory=None, dialer=None, spec=spec, observe=lambda: view)
    given = list[float]()
    monkeypatch.setattr(scale_in, "find_cluster", lambda *_a, **_k: found)
    monkeypatch.setattr(scale_in, "hold_update_lease", lambda *_a: nullcontext())
    monkeypatch.setattr(scale_in, "reconcile_cluster", lambda *_a, deadline_s, **_k: given.append(deadline_s))
    anything: Any = None
    scale_in.move_primaries_off_departing_members(
        anything, scale_in.ReplicaScaleIn(replicas=1), anything, lambda _line: None
    )
    assert given == [scale_in.SCALE_IN_TIMEOUT_S + more * EXTRA_SWITCHOVER_S]
