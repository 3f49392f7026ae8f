"""Tests of parsing Kubernetes quantities and Valkey memory values."""

from fractions import Fraction

import pytest

from valkeyctl.dataplane.directives.values import memory_bytes
from valkeyctl.kube.api.quantity import quantity


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (".5", Fraction(1, 2)),
        ("5.", 5),
        ("100m", Fraction(1, 10)),
        ("1n", Fraction(1, 10**9)),
        ("1G", 10**9),
        ("1.5Gi", 1610612736),
        ("1Ei", 2**60),
        ("1E", 10**18),
        ("1E3", 1000),
        ("12e-1", Fraction(12, 10)),
    ],
)
def test_quantity_is_parsed(text: str, value: Fraction) -> None:
    assert quantity(text) == value


@pytest.mark.parametrize(
    "text", ["", " ", "1 Gi", "1gi", "1GB", "-1", "+1", "1,5", "Gi", "1e", "1e3Mi", "0x10", "1e99"]
)
def test_invalid_quantity_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="Kubernetes quantity"):
        quantity(text)


@pytest.mark.parametrize(
    ("text", "value"),
    [("0", 0), ("1b", 1), ("1k", 1000), ("1kb", 1024), ("100mb", 104857600), ("1GB", 2**30), ("1g", 10**9)],
)
def test_memory_value_is_parsed(text: str, value: int) -> None:
    assert memory_bytes(text) == value


@pytest.mark.parametrize("text", ["", "-1", "1.5gb", "1 gb", "1Mi", "gb", "1tb", "9223372036854775808"])
def test_invalid_memory_value_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="Valkey memory value"):
        memory_bytes(text)
