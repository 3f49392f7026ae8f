"""Tests that `valkey_components` exports every model that its argument types use."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args

import pytest
from pydantic import BaseModel

import valkey_components


def models_in(kind: Any) -> Iterator[type[BaseModel]]:
    """Yield the models that a type contains, recursively."""
    if isinstance(kind, type) and issubclass(kind, BaseModel):
        yield kind
        for field in kind.model_fields.values():
            yield from models_in(field.annotation)
    for part in get_args(kind):
        yield from models_in(part)


@pytest.mark.parametrize("name", [name for name in valkey_components.__all__ if name.endswith("Args")])
def test_nested_argument_models_are_exported(name: str) -> None:
    for model in models_in(getattr(valkey_components, name)):
        assert getattr(valkey_components, model.__name__, None) is model, model
        assert model.__name__ in valkey_components.__all__
