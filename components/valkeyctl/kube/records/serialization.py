"""Conversion between dataclasses and JSON values, driven by the fields and their type annotations.

The input is untrusted: ConfigMaps can be edited by hand, and agents can write the status. `decode` therefore checks the
type of every value. It supports `str`, `int`, `float`, `bool`, `Literal`, `Enum`, `X | None`, `tuple[X, ...]`,
`Sequence[X]`, `Mapping[K, V]`, nested dataclasses, and `Member` and `SlotSet` as strings. Agents use this module, also
for the messages between them, so it needs no third-party library.
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, Field, fields, is_dataclass
from enum import Enum, EnumType
from functools import cache, lru_cache
from types import NoneType, UnionType
from typing import Any, Literal, Union, cast, get_args, get_origin, get_type_hints

from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.model import Member

#: Field metadata: the JSON key, if it differs from the field's name.
JSON_KEY = "json_key"


class DecodeError(ValueError):
    """A JSON value does not match its type. The message names the path of the value, but never quotes it."""


class Interned:
    """The base of a frozen dataclass of scalars that many documents repeat. `decode` parses equal ones only once."""


def json_key(field: Field[Any]) -> str:
    """Return the key under which a dataclass field is stored."""
    return field.metadata.get(JSON_KEY, field.name)


def encode(value: Any, *, nulls: bool = False) -> Any:
    """Convert a value to the types that `json.dumps` accepts. Fields that are None are kept only with `nulls`."""
    if isinstance(value, Member | SlotSet):
        return str(value)
    if is_dataclass(value):
        items = ((json_key(field), getattr(value, field.name)) for field in fields(value))
        return {key: encode(item, nulls=nulls) for key, item in items if nulls or item is not None}
    if isinstance(value, Mapping):
        return {str(key): encode(item, nulls=nulls) for key, item in cast("Mapping[Any, Any]", value).items()}
    if isinstance(value, list | tuple):
        return [encode(item, nulls=nulls) for item in cast("Sequence[Any]", value)]
    return value.value if isinstance(value, Enum) else value


def decode[T](kind: type[T], value: object) -> T:
    """Convert a JSON value to the type `kind`.

    A missing key and null both select a field's default. Unknown keys are ignored, so that an agent can read what a
    newer version wrote. An integer may be written as a float, as Pulumi does.

    Raises:
        DecodeError: A required key is missing, a value has the wrong type, or a `__post_init__` raised ValueError.
    """
    return _decode(kind, value, "$")


def _decode(kind: Any, value: Any, path: str) -> Any:
    if isinstance(kind, type):
        return _decode_class(kind, value, path)
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin in (UnionType, Union):
        (inner,) = (argument for argument in arguments if argument is not NoneType)
        return None if value is None else _decode(inner, value, path)
    if origin in (tuple, Sequence):
        if not isinstance(value, list | tuple):
            raise DecodeError(f"{path} must be a list")
        items = enumerate(cast("Sequence[Any]", value))
        return tuple(_decode(arguments[0], item, f"{path}[{index}]") for index, item in items)
    if origin is Mapping:
        return {
            _decode_key(arguments[0], key, path): _decode(arguments[1], item, f"{path}.{key}")
            for key, item in _as_map(value, path).items()
        }
    if origin is Literal:
        return _one_of({choice: choice for choice in arguments}, value, path)
    raise TypeError(f"{path}: cannot decode the type {kind}")


def _decode_class(kind: Any, value: Any, path: str) -> Any:
    if kind in _SCALARS:
        return _decode_scalar(kind, value, path)
    if kind in (Member, SlotSet):
        try:
            return kind.parse(_decode_scalar(str, value, path))
        except ValueError:
            raise DecodeError(f"{path} must be a valid {kind.__name__}") from None
    if isinstance(kind, EnumType):
        return _one_of({member.value: member for member in cast("type[Enum]", kind)}, value, path)
    if issubclass(kind, Interned):
        with suppress(TypeError, DecodeError):  # Decode an unhashable or invalid value again, with its path.
            return _decode_interned(kind, **value)
    return _decode_dataclass(kind, _as_map(value, path), path)


@lru_cache(maxsize=1 << 9, typed=True)
def _decode_interned(kind: Any, /, **document: Any) -> Any:
    return _decode_dataclass(kind, document, "")


def _decode_dataclass(kind: Any, document: Mapping[Any, Any], path: str) -> Any:
    values: dict[str, Any] = {}
    for field in fields(kind):
        key = json_key(field)
        required = field.default is MISSING and field.default_factory is MISSING
        if document.get(key) is not None or (required and key in document):
            values[field.name] = _decode(_field_types(kind)[field.name], document[key], f"{path}.{key}")
        elif required:
            raise DecodeError(f"{path}.{key} is required")
    try:
        return kind(**values)
    except ValueError as error:
        raise DecodeError(f"{path}: {error}") from error


def _decode_scalar(kind: Any, value: object, path: str) -> Any:
    if kind is float and type(value) is int and abs(value) < _MAX_EXACT_FLOAT:
        return float(value)
    if kind is int and type(value) is float and value.is_integer():
        return int(value)
    if type(value) is not kind or (isinstance(value, float) and not math.isfinite(value)):
        raise DecodeError(f"{path} must be {_SCALARS[kind]}")
    return value


_SCALARS: Mapping[type, str] = {str: "a string", int: "an integer", float: "a number", bool: "a boolean"}
_MAX_EXACT_FLOAT = 2**53


def _decode_key(kind: Any, key: object, path: str) -> Any:
    try:
        return kind(key)
    except ValueError:
        raise DecodeError(f"each key of {path} must be {_SCALARS[kind]}") from None


def _one_of(choices: Mapping[Any, Any], value: object, path: str) -> Any:
    for choice, result in choices.items():
        if choice == value:
            return result
    raise DecodeError(f"{path} must be one of {', '.join(map(str, choices))}")


def _as_map(value: object, path: str) -> Mapping[Any, Any]:
    if not isinstance(value, Mapping):
        raise DecodeError(f"{path} must be a map")
    return cast("Mapping[Any, Any]", value)


@cache
def _field_types(kind: type) -> Mapping[str, Any]:
    return get_type_hints(kind)
