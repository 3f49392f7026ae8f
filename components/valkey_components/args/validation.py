"""Building blocks of validation: error messages, Kubernetes quantities and the base model."""

import json
import re
import typing
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from types import UnionType
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, NoReturn, Self, cast

import pulumi
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainValidator,
    ValidationError,
    model_validator,
)
from pydantic.alias_generators import to_camel
from pydantic.fields import FieldInfo
from pydantic_core import ErrorDetails, InitErrorDetails, PydanticCustomError, PydanticUndefined

from valkeyctl.dataplane.spelling import did_you_mean
from valkeyctl.kube.api.quantity import quantity

from ..names import annotation_key_problem, label_key_problem, label_value_problem, object_name_problem
from .deferred import DeferrableModel, UnresolvedError

Path = tuple[str | int, ...]

#: Keys whose values are never printed, so that a misplaced password does not end up in a log.
_SENSITIVE_KEY = re.compile(r"pass|(?<!client)auth|secret|token|credential|kubeconfig|^users?$|^acl", re.IGNORECASE)
_MAX_VALUE_LENGTH = 60
#: The limit on the maps and lists around a value in a Kubernetes object. The deepest field of a Pod needs about half.
MAX_NESTING = 16
_DIGITS = re.compile(r"(\d+)")
#: Words that a user may try for a key whose spelling is too different to be suggested.
_SYNONYMS = {"handover": "switchover", "commonLabels": "labels", "commonAnnotations": "annotations"}
_PROTECT_IN_PYTHON = "is a resource option in Python; pass `opts=pulumi.ResourceOptions(protect=True)`"
#: The keys of `scheduling` that have the same name in a Pod spec.
_SCHEDULING_KEYS = ("nodeSelector", "tolerations", "priorityClassName", "affinity", "topologySpreadConstraints")

#: The types of pydantic's errors for a value that should be a list or a map.
_NOT_A_COLLECTION = ("dict_type", "is_instance_of", "sequence_str")
_REASONS = {
    "int_type": "must be an integer",
    "int_from_float": "must be an integer",
    "float_type": "must be a number",
    "bool_type": "must be true or false",
    "string_type": "must be a string",
    "missing": "is required",
    "too_short": "must not be empty",
}


#: The value of a `Problem` whose key is absent.
ABSENT = PydanticUndefined


@dataclass(frozen=True)
class IfMissing:
    """The annotation of a required field that replaces the message "is required" with `reason`."""

    reason: str


@dataclass(frozen=True)
class Problem:
    """One validation failure: its path relative to the validating model, the invalid value, and the reason."""

    path: Path
    value: object
    reason: str


def raise_problems(problems: Iterable[Problem]) -> None:
    """Raise one ValidationError with all `problems`, if there are any.

    Inside a validator, pydantic prefixes each path with the validator's own location.
    """
    if found := list(problems):
        raise error_with(found)


def until_unresolved(rules: Callable[[], Iterable[Problem]]) -> Iterable[Problem]:
    """Yield the problems that `rules` find before they read an Output. `Inputs` runs them again with its value."""
    with suppress(UnresolvedError):
        yield from rules()


def error_with(problems: Iterable[Problem], known: Iterable[ErrorDetails] = ()) -> ValidationError:
    """Return one ValidationError with the `problems` and the `known` errors of pydantic."""
    found = [InitErrorDetails(type=_rule(p.reason), loc=p.path, input=p.value) for p in problems]
    return ValidationError.from_exception_data("problems", [*map(_to_init_details, known), *found])


def _to_init_details(detail: ErrorDetails) -> InitErrorDetails:
    # As a custom error, because pydantic cannot recreate all of its own errors from their type.
    kind = PydanticCustomError(
        cast("Any", detail["type"]), "{reason}", {**detail.get("ctx", {}), "reason": detail["msg"]}
    )
    return InitErrorDetails(type=kind, loc=detail["loc"], input=detail["input"])


def fail(reason: str) -> NoReturn:
    """Reject the value that the current validator is checking, with `reason` as the message."""
    raise _rule(reason)


def unknown_key(key: str, keys: Collection[str]) -> str:
    """Return the message for an unknown key, with the closest valid key, or with all of them if none is close."""
    if key == "serviceAccountName":
        return (
            "is not supported, because every Pod with that ServiceAccount could read the instance's passwords; see "
            "docs/how-to/customize-pods.md#serviceaccounts"
        )
    if key in _SCHEDULING_KEYS and "scheduling" in keys:
        return f"must be nested, as in `scheduling: {{{key}: …}}`"
    if key == "memory" and "resources" in keys:
        return "must be nested, as in `resources: {limits: {memory: …}}`"
    if key == "certificates" and "certificate" in keys:  # The spelling of valkey-operator.
        return "unknown key; write certificate.secretName instead of certificates.server.secretName"
    return f"unknown key{did_you_mean(_SYNONYMS.get(key, key), keys) or '; valid keys: ' + ', '.join(sorted(keys))}"


def format_errors(
    error: ValidationError,
    model: type[BaseModel],
    root: str,
    *,
    hide: Collection[str] = (),
    source_path: Callable[[Path], Path] = lambda path: path,
    if_missing: Mapping[Path, str] | None = None,
    by_name: bool = False,
) -> list[str]:
    """Format each error as a line `<root>.<path> = <value>: <reason>`, and return the lines sorted by path.

    Args:
        error: The errors to format.
        model: The model that raised `error`. It supplies the valid keys for suggestions.
        root: Prefix of each path.
        hide: Top-level keys whose values are not shown. Values that may be passwords are never shown.
        source_path: Function that maps a path in the model to the path at which the user wrote the value.
        if_missing: For each path, the reason to report instead of the default one if that required key is absent.
        by_name: Whether to suggest Python's field names for an unknown key that is not in camelCase.
    """
    lines: set[tuple[str, str]] = set()
    for detail in error.errors(include_url=False):
        # pydantic appends "[key]" to the path if the error concerns a map's key instead of its value.
        path = tuple(part for part in detail["loc"] if part != "[key]")
        hidden = any(part in hide for part in path[:1]) or _may_be_secret(model, path, detail["input"])
        reason = _reason(detail, model, hide=hidden, by_name=by_name)
        if detail["type"] == "missing" or detail["input"] is ABSENT:
            shown = ""
            reason = (if_missing or {}).get(path, reason)
        else:
            shown = _format_value(detail["input"], hide=hidden)
        lines.add((render_path(root, source_path(path)), f"{shown}: {reason}"))
    return natural_sort(path + rest for path, rest in lines)


def natural_sort(lines: Iterable[str]) -> list[str]:
    """Sort lines in natural order, so that `slots.2` comes before `slots.10`."""
    return sorted(
        lines, key=lambda line: [(not p.isdigit(), int(p) if p.isdigit() else p) for p in _DIGITS.split(line)]
    )


def render_path(root: str, path: Path) -> str:
    """Format a path in the syntax of `pulumi config set --path`: `root.key`, `root["odd key"]`, `root[0]`."""
    out = root
    for part in path:
        plain = isinstance(part, str) and re.fullmatch(r"[A-Za-z0-9_-]+", part)
        out += f".{part}" if plain else f"[{json.dumps(part)}]"
    return out.removeprefix(".")


def _rule(reason: str) -> PydanticCustomError:
    return PydanticCustomError("rule", "{reason}", {"reason": reason})


def _reason(detail: ErrorDetails, model: type[BaseModel], *, hide: bool, by_name: bool) -> str:
    kind = detail["type"]
    path = detail["loc"]
    if kind == "extra_forbidden":
        key = str(path[-1])
        is_resource_option = by_name and path == ("protect",)
        keys = _keys(model, path[:-1], by_name=by_name and key.islower())
        return _PROTECT_IN_PYTHON if is_resource_option else unknown_key(key, keys)
    if kind == "missing" and (field := _keys(model, path[:-1]).get(str(path[-1]))):
        return next((one.reason for one in field.metadata if isinstance(one, IfMissing)), _REASONS[kind])
    if kind in ("model_type", "model_attributes_type"):
        return _mapping_expected(detail["input"], _keys(model, path), hide=hide)
    if kind in _NOT_A_COLLECTION:
        fields = _keys(model, path[:-1])
        key = str(path[-1])
        example, *_ = (fields.get(key) or fields[yaml_key(key)]).examples or [{}]
        expected = "list" if isinstance(example, list) else "map"
        return f"must be a {expected}, such as {json.dumps(example)}"
    if kind == "literal_error":
        allowed = re.findall(r"'([^']+)'", str((detail.get("ctx") or {}).get("expected")))
        value = detail["input"]
        hint = did_you_mean(value, allowed) if isinstance(value, str) else ""
        return f"must be {' or '.join(allowed)}{hint}"
    return _REASONS.get(kind, detail["msg"])


def _mapping_expected(value: object, keys: Mapping[str, FieldInfo], *, hide: bool) -> str:
    """Return the message for a value that should be a map. If only one key can be meant, suggest that key."""
    if isinstance(value, bool) and "enabled" in keys and not hide:
        return f"must be a map; write {{enabled: {json.dumps(value)}}}"
    needed = [key for key, field in keys.items() if field.is_required()] or list(keys)
    if len(needed) != 1:
        return f"must be a map with the keys {', '.join(keys)}"
    show_value = isinstance(value, str | int) and not isinstance(value, bool) and not hide
    shown = value if show_value else "…"
    return f"must be a map; write {{{needed[0]}: {shown}}}"


def _keys(model: type[BaseModel], path: Path, *, by_name: bool = False) -> dict[str, FieldInfo]:
    """Return each key that the model accepts at `path`, and its field. A union gives all its keys."""
    current: list[Any] = [model]
    for part in path:
        current = _child_types(current, part)
    fields = [item for candidate in current for item in getattr(candidate, "model_fields", {}).items()]
    if by_name:
        return dict(fields)
    return {field.alias or name: field for name, field in fields}


def _child_types(annotations: Iterable[Any], part: str | int) -> list[Any]:
    """Return the types that the value under key `part` can have in any of `annotations`."""
    found: list[Any] = []
    for annotation in annotations:
        if isinstance(annotation, type) and issubclass(annotation, BaseModel):
            fields = annotation.model_fields.items()
            found += [
                candidate for name, f in fields if part in (f.alias, name) for candidate in _union_members(f.annotation)
            ]
        elif arguments := typing.get_args(annotation):
            found += _union_members(arguments[-1])
    return found


def _union_members(annotation: Any) -> list[Any]:
    """Return the members of a union except None, or else the type itself. `Annotated` is unwrapped."""
    if typing.get_origin(annotation) is typing.Annotated:
        return _union_members(typing.get_args(annotation)[0])
    if typing.get_origin(annotation) in (UnionType, typing.Union):
        return [
            candidate for a in typing.get_args(annotation) if a is not type(None) for candidate in _union_members(a)
        ]
    return [annotation]


def _may_be_secret(model: type[BaseModel], path: Path, value: object) -> bool:
    """Return whether a key in `path` suggests a secret value. User-chosen names, as of instances, are exempt."""
    current: list[Any] = [model]
    for index, part in enumerate(path):
        is_map_key = any(typing.get_origin(candidate) is dict for candidate in current)
        harmless = is_map_key and (index + 1 < len(path) or value == part)
        if not harmless and isinstance(part, str) and _SENSITIVE_KEY.search(part):
            return True
        current = _child_types(current, part)
    return False


def _format_value(value: object, *, hide: bool) -> str:
    if hide and value is not None:
        return " = (hidden)"
    if isinstance(value, BaseModel):
        return " = {…}"
    if isinstance(value, Mapping):
        return " = {…}" if value else " = {}"
    if isinstance(value, list | tuple):
        return " = […]" if value else " = []"
    text = json.dumps(value, ensure_ascii=False, default=str)
    return f" = {text}" if len(text) <= _MAX_VALUE_LENGTH else f" = {text[: _MAX_VALUE_LENGTH - 1]}…"


def size_bytes(text: str) -> int:
    """Parse a Kubernetes quantity of memory or storage into bytes.

    Raises ValueError if it is invalid or less than one byte, such as `128m`, where `m` means milli.
    """
    value = quantity(text)
    if value < 1:
        hint = f"; m means milli, did you mean {text[:-1]}Mi?" if text.endswith("m") and value * 1000 >= 1 else ""
        raise ValueError(f"less than one byte{hint}")
    return int(value)


#: Keys that follow the Sentinel documentation, although the name then has no unit.
_KEY_OVERRIDES = {"failover_timeout_ms": "failoverTimeout"}


def yaml_key(name: str) -> str:
    """Return the stack config key of a field: `storage_class_name` → storageClassName, `timeout_s` → timeoutSeconds."""
    if name in _KEY_OVERRIDES:
        return _KEY_OVERRIDES[name]
    if name.endswith("_ms"):
        return to_camel(f"{name.removesuffix('ms')}milliseconds")
    return to_camel(f"{name}econds" if name.endswith("_s") else name)


def invalid_arguments(subject: str, lines: Iterable[str]) -> pulumi.RunError:
    """Return the error for the arguments of a Python program. Pulumi prints it without a traceback."""
    return pulumi.RunError("\n  ".join((f"{subject}: invalid arguments:", *lines)))


def python_errors(error: ValidationError, model: type[Model]) -> list[str]:
    """Format the errors like `format_errors`, with the advice that fits a Python program."""
    return format_errors(error, model, "", if_missing=model.missing_in_python, by_name=True)


if TYPE_CHECKING:  # A type checker would take the signature of every model from the metaclass.
    _ModelType = type(BaseModel)
else:

    class _ModelType(type(BaseModel)):
        """The metaclass of the models. Only a program's call of a model passes through it, not pydantic's."""

        def __call__(cls, **arguments: Any) -> Any:
            try:
                return super().__call__(**arguments)
            except ValidationError as error:
                raise invalid_arguments(cls.__name__, python_errors(error, cls)) from None


class Model(DeferrableModel, metaclass=_ModelType):
    """Base of all argument models: frozen and strict. Programs use field names, and stack configs camelCase keys.

    A call with invalid arguments raises pulumi.RunError, and `model_validate` raises pydantic's ValidationError.
    """

    model_config = ConfigDict(
        frozen=True,
        extra="forbid",
        strict=True,
        alias_generator=yaml_key,
        validate_by_name=True,
        validate_by_alias=True,
        hide_input_in_errors=True,  # A misplaced password must not appear in a traceback.
        defer_build=True,  # A program validates with few of the models, and building all takes 0.2 s.
    )

    #: For each required key, the message that replaces the stack config's in a Python program.
    missing_in_python: ClassVar[Mapping[Path, str]] = {}

    def _problems(self) -> Iterable[Problem]:
        """Yield the conflicts between valid keys. To reject the model as a whole, call `fail`."""
        return ()

    @model_validator(mode="after")
    def _validate(self) -> Self:
        raise_problems(until_unresolved(self._problems))
        return self


def unique(*key: str) -> AfterValidator:
    """Return a validator that rejects the repeated items of a list. With a `key`, it compares only that field."""

    def check(items: Sequence[Any]) -> Sequence[Any]:
        fields = (vars(item) if isinstance(item, BaseModel) else item for item in items)
        values = [item[key[0]] for item in fields] if key else items
        repeated = (index for index, value in enumerate(values) if value in values[:index])
        raise_problems(Problem((index, *key), values[index], "is listed twice") for index in repeated)
        return items

    return AfterValidator(check)


def matching(pattern: str, reason: str) -> AfterValidator:
    """Return a validator that fails with `reason` unless the whole string matches `pattern`."""
    return AfterValidator(lambda value: value if re.fullmatch(pattern, value, re.ASCII) else fail(reason))


def map_or(shorthands: Mapping[Any, object], reason: str) -> BeforeValidator:
    """Return a validator that expands the `shorthands` of a map, and fails with `reason` for other scalars."""

    def expand(value: object) -> object:
        if isinstance(value, bool | str) and value in shorthands:
            return shorthands[value]
        return value if isinstance(value, Mapping | BaseModel | None) else fail(reason)

    return BeforeValidator(expand)


def checked(problem_of: Callable[[str], str]) -> AfterValidator:
    """Return a validator that rejects a string for which `problem_of` returns a reason."""

    def check(value: Any) -> Any:
        if problem := problem_of(value):
            fail(problem)
        return value

    return AfterValidator(check)


@dataclass(frozen=True)
class IntegerRange:
    """A validator that fails with `reason` unless `lowest <= value <= highest`. The JSON schema uses its bounds."""

    lowest: int
    highest: int
    reason: str

    def __call__(self, value: int) -> int:
        return value if self.lowest <= value <= self.highest else fail(self.reason)


def between(lowest: int, highest: int, reason: str) -> AfterValidator:
    """Return the annotation of an integer in an `IntegerRange`."""
    return AfterValidator(IntegerRange(lowest, highest, reason))


def _short_string(value: object) -> str:
    text = str(value) if isinstance(value, int) and not isinstance(value, bool) else value
    if not isinstance(text, str) or not text.strip() or len(text) > 253:
        fail("must be a non-empty string of at most 253 characters, such as a date or a ticket ID")
    return text


def _ordinal(value: object) -> int:
    return value if type(value) is int and value >= 0 else fail("must be a Pod ordinal, starting at 0")


def _quoted(value: object) -> object:
    # YAML parses unquoted `true` and `1` as a boolean and a number.
    is_unquoted = isinstance(value, bool | int | float)
    return fail(f'must be a string; write "{str(value).lower()}" in quotes') if is_unquoted else value


SECRET_KEY = r"[-._a-zA-Z0-9]{1,253}"  # noqa: S105 - a pattern
ObjectName = Annotated[str, checked(object_name_problem)]
#: An arbitrary non-blank string of at most 253 characters, such as a date.
ShortString = Annotated[str, PlainValidator(_short_string)]
SecretKeyName = Annotated[
    str, matching(SECRET_KEY, "must be a valid Secret key: at most 253 letters, digits, hyphens, dots and underscores")
]
#: A string that users may forget to quote.
Text = Annotated[str, BeforeValidator(_quoted)]
AnnotationKey = Annotated[str, checked(annotation_key_problem)]
LabelKey = Annotated[str, checked(label_key_problem)]
LabelValue = Annotated[Text, checked(label_value_problem)]
Ordinal = Annotated[int, PlainValidator(_ordinal)]
Port = Annotated[int, between(1, 65535, "must be a port, 1 to 65535")]
#: The shorthands of a map that has the key `enabled`.
ON_OR_OFF = {True: {"enabled": True}, False: {"enabled": False}}


class SecretReference(Model):
    """A reference to a Kubernetes Secret. A subclass names the keys in it."""

    name: ObjectName = Field(description="Name of a Secret in the instance's namespace.", examples=["sessions-secret"])


class SecretKey(SecretReference):
    """A reference to a key in a Kubernetes Secret."""

    key: SecretKeyName = Field(default="password", description="Key in the Secret.", examples=["password"])


def _kubernetes_object(value: object) -> dict[str, Any]:
    """Return a copy of a map that contains only JSON values."""
    if not isinstance(value, Mapping):
        fail("must be a map, as in a Kubernetes manifest")
    raise_problems(islice(_nesting_problems(cast("object", value), ()), 1))
    try:
        copy: dict[str, Any] = json.loads(json.dumps(dict(cast("Mapping[str, Any]", value))))
    except TypeError:
        fail("must contain only maps, lists, strings, numbers and booleans")
    raise_problems(_directive_problems(copy, ()))
    return copy


def _nesting_problems(value: object, path: Path) -> Iterator[Problem]:
    if len(path) > MAX_NESTING:
        yield Problem(path, value, f"is nested more than {MAX_NESTING} levels deep in a Kubernetes object")
    elif isinstance(value, list | tuple):
        for index, item in enumerate(cast("Sequence[object]", value)):
            yield from _nesting_problems(item, (*path, index))
    elif isinstance(value, Mapping):
        for key, item in cast("Mapping[object, object]", value).items():
            yield from _nesting_problems(item, (*path, str(key)))


def _directive_problems(value: object, path: Path) -> Iterator[Problem]:
    if isinstance(value, list):
        for index, item in enumerate(cast("list[Any]", value)):
            yield from _directive_problems(item, (*path, index))
    elif isinstance(value, dict):
        for key, item in cast("dict[str, Any]", value).items():
            if key.startswith("$"):
                yield Problem(
                    (*path, key), item, "patch directives are not supported; set a field to null to remove it"
                )
            else:
                yield from _directive_problems(item, (*path, key))


#: A Kubernetes object in API format, with camelCase keys.
KubernetesObject = Annotated[Mapping[str, Any], PlainValidator(_kubernetes_object)]
