"""Tests for `SentinelSpec` validation and address comparison."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.unit.dataplane.sentinel.views import SPEC
from tests.unit.dataplane.sentinel.world import NAME, address, id_of, member, spec_of
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.sentinel.model import Monitored, Parameters, SentinelSpec, sentinel

INVALID: list[tuple[str, Callable[[], object]]] = [
    ("invalid monitored name", lambda: SentinelSpec("*", SPEC.servers, 3, 2)),
    ("no servers", lambda: SentinelSpec(NAME, {}, 3, 2)),
    ("at least 2 of 3", lambda: SentinelSpec(NAME, SPEC.servers, 3, 1)),
    ("must be 1 to 3", lambda: SentinelSpec(NAME, SPEC.servers, 3, 4)),
    ("at least one Sentinel", lambda: SentinelSpec(NAME, SPEC.servers, 0, 1)),
    ("not a server in the spec", lambda: spec_of(requested_primary=member(9))),
    ("in the spec and leaving", lambda: spec_of(leaving=(sentinel(1),))),
    ("40 hexadecimal", lambda: spec_of(ids={0: "short"})),
    ("IDs must be unique", lambda: spec_of(ids={0: id_of(0), 1: id_of(0)})),
    ("must be at least 1", lambda: spec_of(parameters=Parameters(0))),
]


@pytest.mark.parametrize(("message", "make"), INVALID, ids=[message for message, _ in INVALID])
def test_invalid_spec_is_rejected(message: str, make: Callable[[], object]) -> None:
    with pytest.raises(ValueError, match=message):
        make()
    assert SentinelSpec(NAME, SPEC.servers, 3, 1, allow_minority_quorum=True).quorum == 1


def test_address_comparison_ignores_case_and_trailing_dot() -> None:
    assert Address("A.svc.", 1).is_same(Address("a.svc", 1))
    assert not Address("a", 1).is_same(Address("a", 2))
    assert Monitored(address(0), 2, 0, Parameters()).is_healthy
