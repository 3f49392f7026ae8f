"""Generator of valkey_components/input_types.pyi, which tells type checkers where the argument models accept Outputs.

`make docs` runs it, and a test fails if the file is out of date. The models declare plain types, because their
validators and the manifests see only resolved values.
"""

from __future__ import annotations

import subprocess
import sys
import types
import typing
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic.fields import FieldInfo

from valkey_components import input_types
from valkey_components.args.deferred import is_plain, nested_model

STUB = Path(input_types.__file__).with_suffix(".pyi")

_HEADER = """\
# Generated from the argument models by `make docs`. Do not edit.

from collections.abc import Mapping, Sequence
from typing import Any, Literal, Required, TypedDict, Unpack

from pulumi import Input

from valkeyctl.providers import Connection
"""
#: Fields whose annotation is `Any` at run time.
_TYPES = {"namespace": "Input[str]", "connection": "Connection | None"}


def render() -> str:
    """Return the text of the stub, formatted by ruff."""
    models = [getattr(input_types, name) for name in input_types.__all__ if not name.endswith("Dict")]
    modules = ", ".join(sorted({_module(model) for model in models}))
    lines = [_HEADER, f"from .args import {modules}", "", f"__all__ = {list(input_types.__all__)!r}"]
    text = "\n".join([*lines, *(line for model in models for line in _declarations(model))])
    for command in (["check", "--quiet", "--fix-only", "--select", "I,F401,RUF022"], ["format"]):
        ruff = [sys.executable, "-m", "ruff", *command, "--stdin-filename", str(STUB)]
        text = subprocess.run(ruff, input=text, capture_output=True, text=True, check=True).stdout
    return text


def _module(model: type[BaseModel]) -> str:
    return model.__module__.rpartition(".")[2]


def _declarations(model: type[BaseModel]) -> Iterator[str]:
    name = model.__name__
    yield f"\nclass {name}Dict(TypedDict, total=False):"
    for key, field in model.model_fields.items():
        kind = _TYPES.get(key, "") if _is_untyped(field) else ""
        kind = kind or _field_type(field)
        yield f"    {key}: {f'Required[{kind}]' if field.is_required() else kind}"
    yield f"\nclass {name}({_module(model)}.{name}):"
    yield f"    def __init__(self, **args: Unpack[{name}Dict]) -> None: ..."


def _is_untyped(field: FieldInfo) -> bool:
    return Any in (field.annotation, *typing.get_args(field.annotation))


def _field_type(field: FieldInfo) -> str:
    kind = _type(field.annotation) + (" | bool" if nested_model(field) and _accepts_boolean(field) else "")
    return kind if is_plain(field) else f"Input[{kind}]"


def _accepts_boolean(field: FieldInfo) -> bool:
    """Return whether the field has a shorthand such as `automatic_failover=False`."""
    try:
        TypeAdapter[Any](Annotated[field.annotation, *field.metadata, None]).validate_python(False)  # noqa: FBT003
    except ValidationError:
        return False
    return True


def _type(annotation: Any) -> str:
    """Return the source text of a type, in which the items of lists and maps are inputs."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is Annotated:
        return _type(arguments[0])
    if origin in (types.UnionType, typing.Union):
        return " | ".join(dict.fromkeys(map(_type, arguments)))
    if origin is typing.Literal:
        return f"Literal[{', '.join(map(repr, arguments))}]"
    if origin in (Sequence, Mapping, list, tuple, dict):
        *keys, item = (_type(argument) for argument in arguments if argument is not ...)
        parameters = ", ".join([*keys, item if item == "Any" else f"Input[{item}]"])
        return f"{'Mapping' if keys else 'Sequence'}[{parameters}]"
    if issubclass(annotation, BaseModel):
        return f"{_module(annotation)}.{annotation.__name__} | {annotation.__name__}Dict"
    return "None" if annotation is type(None) else annotation.__name__
