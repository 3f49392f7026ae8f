"""Pulumi Outputs in the argument models.

A field that receives an Output stores a `Deferred` and is validated later. Validators and manifests are written for
plain values: reading such a field returns the validated value inside `Inputs.derive`, and raises `UnresolvedError`
anywhere else. A field that is annotated as `Plain` refuses an Output. See ADR 28.
"""

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Self, TypeVar, cast, get_args

import pulumi
from pydantic import BaseModel, ValidationInfo, ValidatorFunctionWrapHandler, field_validator
from pydantic.fields import FieldInfo

#: For `Plain`, which is no `type` statement because pydantic would then not list its metadata in the field.
T = TypeVar("T")

#: More levels than any valid spec has. Validation rejects a deeper value, whose search could exhaust the stack.
_SEARCHED_LEVELS = 50

PLAIN = "decides which resources exist"
#: Annotation of a field that decides which resources exist, or their names or options, so it cannot be an Output. For
#: a nested model, it applies only to the model's presence: `Plain[Persistence | None]` still allows an Output as size.
Plain = Annotated[T, PLAIN]

#: `Inputs.derive`, for manifests in which only some fields may be unknown.
Derive = Callable[[Callable[[], Any]], Any]

#: The function that returns the value of a `Deferred`. It is set only inside `Inputs.derive`.
resolver: ContextVar[Callable[[Deferred], Any] | None] = ContextVar("resolver", default=None)


class UnresolvedError(pulumi.RunError):
    """An argument that contains an Output was read while its value is not known."""

    def __init__(self, key: str) -> None:
        super().__init__(f"`{key}` contains an Output, but its value is needed before it is known; pass a plain value")


@dataclass(frozen=True, eq=False)
class Deferred:
    """The unvalidated value of the field `key`: an Output, or lists and maps that contain one."""

    key: str
    raw: Any

    def get(self) -> Any:
        """Return the validated value. Raises UnresolvedError outside `Inputs.derive`, or if the value is unknown."""
        if resolve := resolver.get():
            return resolve(self)
        raise UnresolvedError(self.key)


class _Computed(Deferred):
    """A value that the function `raw` computes from deferred fields."""

    def get(self) -> Any:
        return self.raw()


def lazy[T](function: Callable[[], T]) -> T:
    """Return `function()` as the value of a model's field. If it reads a deferred field, that field is deferred too."""
    try:
        return function()
    except UnresolvedError:
        return cast("T", _Computed("", function))


def nested_model(field: FieldInfo) -> type[BaseModel] | None:
    """Return the model class if the field's type is `Model` or `Model | None`, and otherwise None."""
    members = get_args(field.annotation)
    candidates = members if type(None) in members else (field.annotation,)
    return next((one for one in candidates if isinstance(one, type) and issubclass(one, BaseModel)), None)


def is_plain(field: FieldInfo) -> bool:
    """Return whether the field as a whole refuses an Output, because it is `Plain` or contains a `Plain` field."""
    model = nested_model(field)
    return PLAIN in field.metadata or (model is not None and any(map(is_plain, model.model_fields.values())))


def is_output(value: object) -> bool:
    """Return whether the value is an Output or an awaitable, which Pulumi also accepts as an input."""
    return isinstance(value, pulumi.Output) or inspect.isawaitable(value)


def contains_output(value: Any, levels: int = _SEARCHED_LEVELS) -> bool:
    """Return whether the value is an Output, or has one within `levels` of nesting."""
    parts: Iterable[Any]
    if isinstance(value, BaseModel):
        parts = vars(value).values()
    elif isinstance(value, Mapping):
        parts = (*value, *value.values())
    elif isinstance(value, list | tuple):
        parts = value
    else:
        return isinstance(value, Deferred) or is_output(value)
    return levels > 0 and any(contains_output(part, levels - 1) for part in parts)


def _raw(value: Any) -> Any:
    """Return the value as maps and lists that contain Outputs. A coroutine becomes an Output, so that it runs once."""
    if not contains_output(value):
        return value
    if isinstance(value, Deferred):
        return value.raw
    if isinstance(value, DeferrableModel):
        return _raw(value.given_fields())
    if isinstance(value, Mapping):
        return {_raw(key): _raw(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_raw(item) for item in value]
    return value if isinstance(value, pulumi.Output) else pulumi.Output.from_input(value)


class DeferrableModel(BaseModel):
    """A model in which every field may be an Output, or contain Outputs at any depth."""

    @field_validator("*", mode="wrap")
    @classmethod
    def _defer(cls, value: Any, handler: ValidatorFunctionWrapHandler, info: ValidationInfo) -> Any:
        if isinstance(value, Deferred):
            return value
        field = cls.model_fields[str(info.field_name)]
        # A nested model defers its own fields, so that the plain ones stay readable.
        if not contains_output(value) or (nested_model(field) and isinstance(value, Mapping | BaseModel)):
            return handler(value)
        return Deferred(str(field.alias), _raw(value))

    if not TYPE_CHECKING:  # Otherwise a type checker would accept any attribute.

        def __getattribute__(self, name: str) -> Any:
            value = object.__getattribute__(self, name)
            return value.get() if isinstance(value, Deferred) else value

        def model_dump(self, **options: Any) -> dict[str, Any]:
            """Return the fields as a map, with deferred ones resolved."""
            return BaseModel.model_dump(self.resolved(), **options)

    def __iter__(self) -> Iterator[tuple[str, Any]]:  # pyright: ignore[reportIncompatibleMethodOverride]
        """Yield the name and the resolved value of each field."""
        return ((name, getattr(self, name)) for name in vars(self))

    def given_fields(self) -> dict[str, Any]:
        """Return the fields that were passed to the model, by stack config key, without resolving deferred ones."""
        fields = type(self).model_fields
        return {str(fields[name].alias): value for name, value in vars(self).items() if name in self.model_fields_set}

    def resolved(self) -> Self:
        """Return a copy without deferred fields. Raises UnresolvedError like `Deferred.get`."""
        values = {name: getattr(self, name) for name, value in vars(self).items() if contains_output(value)}
        nested = {name: value.resolved() for name, value in values.items() if isinstance(value, DeferrableModel)}
        return self.model_copy(update=values | nested)
