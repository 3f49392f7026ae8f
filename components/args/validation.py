"""Building blocks of validation: error messages, Kubernetes quantities and the base model."""

from __future__ import annotations

import json
import re
import typing
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from fractions import Fraction
from types import UnionType
from typing import Annotated, Any, NoReturn

from pydantic import AfterValidator, BaseModel, ConfigDict, ValidationError
from pydantic.alias_generators import to_camel
from pydantic_core import ErrorDetails, InitErrorDetails, PydanticCustomError

from ..names import object_name_problem

# ----------------------------------------------------------------------------------------------------------------------
# What is wrong with a configuration: collected in pydantic's errors, told in a person's words.

Path = tuple[str | int, ...]

#: Whoever writes a password into the wrong place must not find it again in a log.
_HIDDEN = re.compile(r"pass|auth|secret|token|credential|kubeconfig|^users?$|^acl", re.IGNORECASE)
_LONGEST_VALUE = 60
_DIGITS = re.compile(r"(\d+)")

_REASONS = {
    "int_type": "must be a whole number",
    "int_from_float": "must be a whole number",
    "float_type": "must be a number",
    "bool_type": "must be true or false",
    "string_type": "must be text",
    "dict_type": "must be a mapping",
    "missing": "is required",
}


@dataclass(frozen=True)
class Problem:
    """One thing that is wrong: where, seen from the model that finds it, which value, and why."""

    path: Path
    value: object
    reason: str


def refuse(problems: Iterable[Problem]) -> None:
    """Raise all problems at once, if there are any. For validators: the paths get the validator's own before them."""
    found = list(problems)
    if found:
        raise ValidationError.from_exception_data(
            "problems", [InitErrorDetails(type=_rule(p.reason), loc=p.path, input=p.value) for p in found]
        )


def gathered(error: ValidationError, problems: Iterable[Problem]) -> NoReturn:
    """Raise what a model refused together with further problems, all at once."""
    known = [_again(detail) for detail in error.errors(include_url=False)]
    found = [InitErrorDetails(type=_rule(p.reason), loc=p.path, input=p.value) for p in problems]
    raise ValidationError.from_exception_data("problems", [*known, *found])


def _again(detail: ErrorDetails) -> InitErrorDetails:
    kind: str | PydanticCustomError = _rule(detail["msg"]) if detail["type"] == "rule" else detail["type"]
    return InitErrorDetails(type=kind, loc=detail["loc"], input=detail["input"], ctx=detail.get("ctx") or {})


def fail(reason: str) -> NoReturn:
    """Refuse the value that a validator is looking at."""
    raise _rule(reason)


def nearest(word: str, words: Iterable[str]) -> str:
    """ ", did you mean …?" with the word that is closest to `word`; "" when none is close."""
    by_fold = {_fold(candidate): candidate for candidate in words}
    close = get_close_matches(_fold(word), by_fold, n=1, cutoff=0.6)
    return f", did you mean {by_fold[close[0]]}?" if close else ""


def unknown_key(key: str, keys: Collection[str]) -> str:
    """That there is no such key, and the one that is closest; where none is, all that there are."""
    return f"unknown key{nearest(key, keys) or '; known here: ' + ', '.join(sorted(keys))}"


def tell(
    error: ValidationError,
    model: type[BaseModel],
    root: str,
    *,
    hide: Collection[str] = (),
    written_at: Callable[[Path], Path] = lambda path: path,
    if_missing: Mapping[Path, str] | None = None,
) -> list[str]:
    """One line for each error: `<root>.<path> = <value>: <reason>`, sorted by path.

    `hide`: first keys of paths below which no value is shown. Those that may be passwords never are.
    `written_at`: where a person wrote what the model has at a path.
    `if_missing`: for each path, the reason to report instead of the default one if that required key is absent.
    """
    lines: set[tuple[str, str]] = set()
    for detail in error.errors(include_url=False):
        # pydantic marks an error of a mapping's key, as against its value, by one more part.
        path = tuple(part for part in detail["loc"] if part != "[key]")
        hidden = any(part in hide for part in path[:1]) or _may_be_secret(model, path, detail["input"])
        reason = _reason(detail, model, hide=hidden)
        if detail["type"] == "missing":
            shown, reason = "", (if_missing or {}).get(path, reason)
        else:
            shown = _value(detail["input"], hide=hidden)
        lines.add((render_path(root, written_at(path)), f"{shown}: {reason}"))
    return in_order(path + rest for path, rest in lines)


def in_order(lines: Iterable[str]) -> list[str]:
    """Lines sorted by what stands in them, numbers by their value: `slots.2` comes before `slots.10`."""
    return sorted(
        lines, key=lambda line: [(not p.isdigit(), int(p) if p.isdigit() else p) for p in _DIGITS.split(line)]
    )


def render_path(root: str, path: Path) -> str:
    """A path as `pulumi config set --path` takes it: `root.key`, `root["odd key"]`, `root[0]`."""
    out = root
    for part in path:
        plain = isinstance(part, str) and re.fullmatch(r"[A-Za-z0-9_-]+", part)
        out += f".{part}" if plain else f"[{json.dumps(part)}]"
    return out.removeprefix(".")


def _rule(reason: str) -> PydanticCustomError:
    return PydanticCustomError("rule", "{reason}", {"reason": reason})


def _reason(detail: ErrorDetails, model: type[BaseModel], *, hide: bool) -> str:
    kind = detail["type"]
    if kind == "rule":
        return detail["msg"]
    if kind == "extra_forbidden":
        *parents, key = detail["loc"]
        return unknown_key(str(key), _keys(model, tuple(parents)))
    if kind in ("model_type", "model_attributes_type"):
        return _no_mapping(detail["input"], _keys(model, detail["loc"]), hide=hide)
    if kind == "literal_error":
        allowed = re.findall(r"'([^']+)'", str((detail.get("ctx") or {}).get("expected")))
        value = detail["input"]
        return f"must be {' or '.join(allowed)}{nearest(value, allowed) if isinstance(value, str) else ''}"
    return _REASONS.get(kind, detail["msg"])


def _no_mapping(value: object, keys: Mapping[str, bool], *, hide: bool) -> str:
    """What to write in the place of a single value. Where a single key is needed, it is most likely that one's."""
    needed = [key for key, required in keys.items() if required]
    if len(needed) != 1:
        return f"must be a mapping of {', '.join(keys)}"
    told = isinstance(value, str | int) and not isinstance(value, bool) and not hide
    return f"must be a mapping: write {{{needed[0]}: {value if told else '…'}}}"


def _keys(model: type[BaseModel], path: Path) -> dict[str, bool]:
    """The keys that the model takes at `path` → whether it needs them; where it may be one of several, those of all."""
    current: list[Any] = [model]
    for part in path:
        current = _below(current, part)
    fields = [item for one in current for item in getattr(one, "model_fields", {}).items()]
    return {field.alias or name: field.is_required() for name, field in fields}


def _below(annotations: Iterable[Any], part: str | int) -> list[Any]:
    """What may stand under a key of what any of the annotations describe."""
    found: list[Any] = []
    for annotation in annotations:
        if isinstance(annotation, type) and issubclass(annotation, BaseModel):
            fields = annotation.model_fields.items()
            found += [one for name, f in fields if part in (f.alias, name) for one in _choices(f.annotation)]
        elif arguments := typing.get_args(annotation):
            found += _choices(arguments[-1])
    return found


def _choices(annotation: Any) -> list[Any]:
    """The members of a union, but for None; anything else as it is."""
    if typing.get_origin(annotation) is typing.Annotated:
        return _choices(typing.get_args(annotation)[0])
    if typing.get_origin(annotation) in (UnionType, typing.Union):
        return [one for a in typing.get_args(annotation) if a is not type(None) for one in _choices(a)]
    return [annotation]


def _may_be_secret(model: type[BaseModel], path: Path, value: object) -> bool:
    """Whether a key of the path sounds like a password. The name of an instance, which is anybody's choice, may."""
    current: list[Any] = [model]
    for at, part in enumerate(path):
        named = any(typing.get_origin(one) is dict for one in current)
        harmless = named and (at + 1 < len(path) or value == part)
        if not harmless and isinstance(part, str) and _HIDDEN.search(part):
            return True
        current = _below(current, part)
    return False


def _value(value: object, *, hide: bool) -> str:
    if hide:
        return " = (hidden)"
    if isinstance(value, BaseModel):
        return " = {…}"
    if isinstance(value, Mapping):
        return " = {…}" if value else " = {}"
    if isinstance(value, list | tuple):
        return " = […]" if value else " = []"
    text = json.dumps(value, ensure_ascii=False, default=str)
    return f" = {text}" if len(text) <= _LONGEST_VALUE else f" = {text[: _LONGEST_VALUE - 1]}…"


def _fold(word: str) -> str:
    return re.sub(r"[-_\s]", "", word).lower()


# ----------------------------------------------------------------------------------------------------------------------
# Kubernetes quantities and the server's memory values, read exactly.

_QUANTITY = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(?:([eE][+-]?\d+)|(Ki|Mi|Gi|Ti|Pi|Ei|n|u|m|k|M|G|T|P|E))?", re.ASCII)
_DECIMAL = {"n": -9, "u": -6, "m": -3, "k": 3, "M": 6, "G": 9, "T": 12, "P": 15, "E": 18}
_BINARY = {"Ki": 10, "Mi": 20, "Gi": 30, "Ti": 40, "Pi": 50, "Ei": 60}
_MEMORY = re.compile(r"(\d+)(b|kb?|mb?|gb?)?", re.IGNORECASE | re.ASCII)
_MEMORY_UNITS = {"b": 1, "k": 10**3, "kb": 2**10, "m": 10**6, "mb": 2**20, "g": 10**9, "gb": 2**30}
#: Nothing here is smaller, be it memory or a volume: the unit has been forgotten.
LEAST_BYTES = 2**20
#: What the server can hold in the type that it keeps memory values in.
MAX_MEMORY = 2**63 - 1


def quantity(text: str) -> Fraction:
    """The value of a quantity: "100m" is 1/10, "1Gi" is 1073741824.

    Raises ValueError, saying how one is written. Follows Kubernetes' own serialisation format for quantities; there are
    no negative ones here.
    """
    match = _QUANTITY.fullmatch(text)
    if not match:
        raise ValueError("not a quantity; written like 100m, 0.5, 128Mi, 1Gi")
    number, exponent, suffix = Fraction(match[1]), match[2], match[3]
    if exponent:
        if abs(int(exponent[1:])) > 30:
            raise ValueError("not a quantity that Kubernetes can hold")
        return number * Fraction(10) ** int(exponent[1:])
    if suffix in _BINARY:
        return number * 2 ** _BINARY[suffix]
    return number * Fraction(10) ** _DECIMAL.get(suffix or "", 0)


def size_bytes(text: str) -> int:
    """The bytes that a quantity of memory or storage stands for.

    Raises ValueError when it is none, and when it is less than a byte (`128m`: m means a thousandth).
    """
    value = quantity(text)
    if value < 1:
        hint = f"; m means a thousandth, did you mean {text[:-1]}Mi?" if text.endswith("m") else ""
        raise ValueError(f"less than one byte{hint}")
    return int(value)


def memory_bytes(text: str) -> int:
    """The bytes that a memory value of the server's configuration stands for: "100mb", "1gb", "1048576".

    Raises ValueError. In the server's own way k, m and g are powers of 1000, and kb, mb and gb of 1024.
    """
    match = _MEMORY.fullmatch(text)
    if not match:
        hint = " (the server has no Mi and Gi: mb and gb are powers of 1024)" if text.endswith("i") else ""
        raise ValueError(f"not a memory value of the server; written like 100mb, 1gb, 1048576{hint}")
    value = int(match[1]) * _MEMORY_UNITS[(match[2] or "b").lower()]
    if value > MAX_MEMORY:
        raise ValueError("more than the server can hold")
    return value


# ----------------------------------------------------------------------------------------------------------------------
# What all models of arguments are made of.

#: Keys that are called as the server's own documentation has them, though that tells no unit.
_AS_SENTINEL_SAYS = {"failover_timeout_ms": "failoverTimeout"}


def yaml_key(name: str) -> str:
    """The key of a field in a stack config: `storage_class_name` is storageClassName, `timeout_s` timeoutSeconds."""
    if name in _AS_SENTINEL_SAYS:
        return _AS_SENTINEL_SAYS[name]
    if name.endswith("_ms"):
        return to_camel(f"{name.removesuffix('ms')}milliseconds")
    return to_camel(f"{name}econds" if name.endswith("_s") else name)


class Model(BaseModel):
    """What all arguments have in common. Programs use the fields' names, stack configs the keys."""

    model_config = ConfigDict(
        frozen=True,
        extra="forbid",
        strict=True,
        alias_generator=yaml_key,
        validate_by_name=True,
        validate_by_alias=True,
    )


def _object_name(value: str) -> str:
    if problem := object_name_problem(value):
        fail(problem)
    return value


ObjectName = Annotated[str, AfterValidator(_object_name)]
