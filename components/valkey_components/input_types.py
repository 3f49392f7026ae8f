"""The argument models, each with a typed dict of the same keys: `Persistence` and `PersistenceDict`.

Both accept Outputs. Type checkers read that from `input_types.pyi`, which `make docs` generates from the models.
"""

from collections.abc import Iterator
from typing import Any, TypedDict, get_args

from pydantic import BaseModel

from .args.cluster import ClusterArgs
from .args.replication import FailoverArgs, ReplicaArgs
from .args.sentinel import SentinelArgs


def _models_in(kind: Any) -> Iterator[type[BaseModel]]:
    if isinstance(kind, type) and issubclass(kind, BaseModel):
        yield kind
        for field in kind.model_fields.values():
            yield from _models_in(field.annotation)
    for part in get_args(kind):
        yield from _models_in(part)


_MODELS = {model.__name__: model for model in _models_in(ClusterArgs | FailoverArgs | ReplicaArgs | SentinelArgs)}
_DICTS = {
    f"{name}Dict": TypedDict(f"{name}Dict", dict.fromkeys(model.model_fields, Any), total=False)  # pyright: ignore
    for name, model in _MODELS.items()
}
globals().update(_MODELS | _DICTS)
__all__ = sorted(_MODELS | _DICTS)  # noqa: PLE0605 # pyright: ignore[reportUnsupportedDunderAll]
