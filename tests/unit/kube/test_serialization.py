"""Tests of the conversion between dataclasses and untrusted JSON."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

import pytest

from valkeyctl.kube.records.serialization import JSON_KEY, DecodeError, decode


@dataclass(frozen=True)
class Record:
    count: int
    ratio: float = 1.0
    enabled: bool = True
    method: Literal["auto", "keys"] = "auto"
    names: tuple[str, ...] = ()
    by_ordinal: Mapping[int, str] | None = field(default=None, metadata={JSON_KEY: "ids"})


def test_null_selects_the_default_and_unknown_keys_are_ignored() -> None:
    record = decode(Record, {"count": 3.0, "enabled": None, "later": 1})
    assert record == Record(3)
    assert isinstance(record.count, int)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("count", None),
        ("count", True),
        ("count", 1.5),
        ("count", "s3cret"),
        ("count", float("inf")),
        ("ratio", float("nan")),
        ("ratio", 10**400),
        ("enabled", 0),
        ("method", ["s3cret"]),
        ("names", "s3cret"),
        ("names", [1]),
        ("ids", []),
        ("ids", {"s3cret": "x"}),
    ],
    ids=lambda value: str(value)[:16],
)
def test_a_value_of_the_wrong_type_is_rejected_by_path_without_quoting_it(key: str, value: Any) -> None:
    with pytest.raises(DecodeError, match=rf"\$\.{key}") as error:
        decode(Record, {"count": 1, key: value})
    assert "s3cret" not in str(error.value)
