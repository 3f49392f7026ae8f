"""Generator of `valkey_components.input_types`: the public argument types, which show where Outputs are accepted.

`make docs` runs it, and a test fails if the file is out of date. The models declare plain types, because their
validators and the manifests see only resolved values. The generator imports the package, so after renaming or removing
a model, first delete its lines from the generated file.
"""

import subprocess
import sys
import types
import typing
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

from pydantic import BaseModel, TypeAdapter, ValidationError
from pydantic.fields import FieldInfo

from valkey_components.args.cluster import ClusterArgs
from valkey_components.args.deferred import is_plain, nested_model
from valkey_components.args.replication import FailoverArgs, ReplicaArgs
from valkey_components.args.sentinel import SentinelArgs

FILE = Path(__file__).parents[3] / "components" / "valkey_components" / "input_types.py"

_HEADER = '''\
# Generated from the argument models by `make docs`. Do not edit.
"""The argument models, each with a typed dict of the same keys: `Persistence` and `PersistenceDict`.

Both accept Outputs. The fields of a model have plain types, so type checkers see a subclass whose constructor takes the
keys of the typed dict. At run time, the name is the model itself.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, Required, TypedDict, Unpack

from pulumi import Input

from valkeyctl.providers import Connection
'''
#: Fields whose annotation is `Any` at run time.
_TYPES = {"namespace": "Input[str]", "connection": "Connection | None"}


def render() -> str:
    """Return the text of the module, formatted by ruff."""
    found = set(_models_in(ClusterArgs | FailoverArgs | ReplicaArgs | SentinelArgs))
    models = sorted(found, key=lambda model: model.__name__)
    names = [model.__name__ + suffix for model in models for suffix in ("", "Dict")]
    lines = [_HEADER, *_imports(models), "", f"__all__ = {names!r}"]
    for model in models:
        lines.extend(_typed_dict(model))
    lines.append("if TYPE_CHECKING:")
    for model in models:
        lines.extend(_typed_constructor(model))
    lines.append("else:")
    lines.extend(f"    {model.__name__} = {_module(model)}.{model.__name__}" for model in models)
    text = "\n".join(lines)
    for command in (["check", "--quiet", "--fix-only", "--select", "I,F401,RUF022,RUF036"], ["format"]):
        ruff = [sys.executable, "-m", "ruff", *command, "--stdin-filename", str(FILE)]
        text = subprocess.run(ruff, input=text, capture_output=True, text=True, check=True).stdout
    return text


def _models_in(kind: Any) -> Iterator[type[BaseModel]]:
    """Yield the models in a type, and those in their fields at any depth."""
    if isinstance(kind, type) and issubclass(kind, BaseModel):
        yield kind
        for field in kind.model_fields.values():
            yield from _models_in(field.annotation)
    for part in typing.get_args(kind):
        yield from _models_in(part)


def _imports(models: Iterable[type[BaseModel]]) -> Iterator[str]:
    """Yield one import statement for each package that has a module of `models`."""
    by_package = defaultdict[str, set[str]](set)
    for model in models:
        by_package[model.__module__.rpartition(".")[0].removeprefix("valkey_components")].add(_module(model))
    for package, modules in sorted(by_package.items()):
        yield f"from {package} import {', '.join(sorted(modules))}"


def _module(model: type[BaseModel]) -> str:
    return model.__module__.rpartition(".")[2]


def _typed_dict(model: type[BaseModel]) -> Iterator[str]:
    name = model.__name__
    yield f"\nclass {name}Dict(TypedDict, total=False):"
    yield f'    """The arguments of `{name}` as a dict."""'
    for key, field in model.model_fields.items():
        kind = _TYPES.get(key, "") if _is_untyped(field) else ""
        kind = kind or _field_type(field)
        yield f"    {key}: {f'Required[{kind}]' if field.is_required() else kind}"


def _typed_constructor(model: type[BaseModel]) -> Iterator[str]:
    name = model.__name__
    yield f"    class {name}({_module(model)}.{name}):"
    yield f"        def __init__(self, **args: Unpack[{name}Dict]) -> None: ..."


def _is_untyped(field: FieldInfo) -> bool:
    return Any in (field.annotation, *typing.get_args(field.annotation))


def _field_type(field: FieldInfo) -> str:
    kind = _type(field.annotation)
    if nested_model(field) and _accepts(field, shorthand=False):
        kind += " | bool" if _accepts(field, shorthand=True) else " | Literal[False]"
    if (model := nested_model(field)) and (words := _words_for(field, model)):
        kind += f" | Literal[{', '.join(map(repr, words))}]"
    return kind if is_plain(field) else f"Input[{kind}]"


def _words_for(field: FieldInfo, model: type[BaseModel]) -> list[str]:
    """Return the values of the model's own fields that may replace its map, as in `client_auth="required"`."""
    values = (value for inner in model.model_fields.values() for value in typing.get_args(inner.annotation))
    return [value for value in values if isinstance(value, str) and _accepts(field, shorthand=value)]


def _accepts(field: FieldInfo, *, shorthand: bool | str) -> bool:
    """Return whether the field accepts a scalar in place of its map, as in `automatic_failover=False`."""
    try:
        TypeAdapter[Any](Annotated[field.annotation, *field.metadata, None]).validate_python(shorthand)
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
