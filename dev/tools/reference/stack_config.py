"""Generator of the tables in docs/reference/stack-config.md, from the models that parse the stack config.

Only the text between `<!-- begin NAME -->` and `<!-- end -->` markers is generated. The rest is not.
"""

import re
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from functools import partial
from pathlib import Path
from typing import Any

from pydantic import BaseModel
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined

from valkey_components import ClusterArgs, FailoverArgs, ReplicaArgs
from valkey_components.args.access import Hostnames
from valkey_components.args.defaults import INSTANCE_MODELS
from valkey_components.args.deferred import PLAIN, nested_model
from valkey_components.args.instance import InstanceSettings, Location, Persistence
from valkey_components.args.instance_rules import NODE_TIMEOUT_MS as NODE_TIMEOUT_RANGE
from valkey_components.args.pod import PodSettings
from valkey_components.args.replication import AutomaticFailover
from valkey_components.args.resources import Resources
from valkey_components.args.sentinel import SentinelArgs
from valkey_components.config.render import NODE_TIMEOUT_MS, base_file, live_file
from valkey_components.config.versions import RELEASES, image_of
from valkey_components.settings import Kubernetes
from valkeyctl.dataplane.directives.catalog import SETTINGS, START_ONLY
from valkeyctl.dataplane.directives.reserved import RESERVED, RESERVED_FOR_REPLICATION, reserved_reason
from valkeyctl.dataplane.directives.values import LEGACY_NAMES

from .schema import models_in

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "stack-config.md"

_MARKED = re.compile(r"(<!-- begin ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)
#: Defaults that the tables omit: an empty map, list or string.
_EMPTY = ("{}", "()", "")
_FROM_LIMIT = "[From the memory limit](../how-to/size-memory.md#what-the-limit-sets)"


def page(text: str) -> str:
    """Return `text` with every marked section regenerated. Raises KeyError for a marker that is not in `PARTS`."""
    return _MARKED.sub(lambda found: "".join([found[1], *(f"{line}\n" for line in PARTS[found[2]]()), found[3]]), text)


def table(rows: Iterable[tuple[str, ...]]) -> Iterator[str]:
    """Yield the lines of a Markdown table. The first row is the header."""
    for number, row in enumerate(rows):
        yield f"| {' | '.join(row)} |"
        if number == 0:
            yield "|---" * len(row) + "|"


def keys(model: type[BaseModel]) -> Iterator[str]:
    """Return the table of a model's keys, spelled as in a stack config."""
    return _keys_of(_placement_last(model.model_fields.items()))


def common() -> Iterator[str]:
    """Return the table of the keys that all topologies share."""
    cluster = INSTANCE_MODELS["cluster"].model_fields
    # Each topology's model accepts only its own name, but the table lists all of them.
    which = copy(cluster["architecture"])
    which.annotation = typing.cast("type[Any]", typing.Literal[tuple(INSTANCE_MODELS)])
    names = [*InstanceSettings.model_fields, "protect"]
    return _keys_of([("architecture", which), *_placement_last((name, cluster[name]) for name in names)])


def _placement_last(fields: Iterable[tuple[str, FieldInfo]]) -> list[tuple[str, FieldInfo]]:
    """Sort the scheduling keys after all others."""
    return sorted(fields, key=lambda item: item[0] in PodSettings.model_fields)


def own_keys(architecture: str) -> Iterator[str]:
    """Return the table of the keys that are specific to one topology."""
    known = {"architecture", *InstanceSettings.model_fields, "protect"}
    fields = INSTANCE_MODELS[architecture].model_fields.items()
    # List the size keys first.
    first = sorted(fields, key=lambda item: item[0] not in ("shards", "replicas"))
    return _keys_of((name, field) for name, field in first if name not in known)


def _keys_of(fields: Iterable[tuple[str, FieldInfo]]) -> Iterator[str]:
    rows = [(f"`{f.alias}`", type_of(f.annotation), default_of(f), str(f.description)) for _, f in fields]
    return table([("Key", "Type", "Default", "Description"), *rows])


def arguments() -> Iterator[str]:
    """Return the table of the component arguments that are not instance keys."""
    rows = [(f"`{name}`", default_of(field), str(field.description)) for name, field in Location.model_fields.items()]
    return table([("Argument", "Default", "Description"), *rows])


def plain_arguments() -> Iterator[str]:
    """Return the table of the component arguments that refuse an Output."""
    components: dict[str, list[str]] = {}
    for model in (ClusterArgs, FailoverArgs, ReplicaArgs, SentinelArgs):
        for path in _plain_paths(model):
            components.setdefault(path, []).append(f"`{model.__name__}`")
    paths: dict[str, list[str]] = {}
    for path, names in sorted(components.items()):
        paths.setdefault("all" if len(names) == 4 else ", ".join(names), []).append(path)
    return table([("In", "Arguments"), *((names, _code_list(found)) for names, found in paths.items())])


def _code_list(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _plain_paths(model: type[BaseModel]) -> Iterator[str]:
    for name, field in model.model_fields.items():
        if PLAIN in field.metadata:
            yield name
        if nested := nested_model(field):
            yield from (f"{name}.{path}" for path in _plain_paths(nested))


def type_of(annotation: Any) -> str:
    """Return the YAML type name for a Python type annotation."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is typing.Annotated:
        return type_of(arguments[0])
    if origin in (types.UnionType, typing.Union):
        return " or ".join(dict.fromkeys(type_of(one) for one in arguments if one is not type(None)))
    if origin is typing.Literal:
        return " or ".join(f"`{value}`" for value in arguments)
    if origin is Sequence:
        return "list"
    return {
        str: "string",
        int: "integer",
        bool: "boolean",
        AutomaticFailover: "boolean or map",
        Hostnames: "boolean or map",
        Persistence: "map or `false`",
    }.get(annotation, "map")


def default_of(field: FieldInfo) -> str:
    """Return a field's default as Markdown, or an empty string if it is `None`, empty, or in a table of its own."""
    value = field.get_default(call_default_factory=True)
    if value is PydanticUndefined:
        return "*required*"
    has_table = type(value) in _NESTED and type_of(field.annotation) == "map"
    if has_table and not value.model_fields_set:
        return ""
    shown = written(value) if isinstance(value, BaseModel) else _word(value)
    return "" if value is None or shown in _EMPTY else f"`{shown}`"


def written(model: BaseModel) -> str:
    """Return `model` as a one-line YAML flow map."""
    given = ((field.alias, getattr(model, name)) for name, field in type(model).model_fields.items())
    texts = [(key, written(value) if isinstance(value, BaseModel) else value) for key, value in given]
    words = [(key, _word(text)) for key, text in texts if text is not None]
    return "{" + ", ".join(f"{key}: {word}" for key, word in words if word not in _EMPTY) + "}"


def _word(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def defaults() -> Iterator[str]:
    """Return the table of the settings whose default differs from the server's."""
    lowest, highest = NODE_TIMEOUT_RANGE
    return table(
        [
            ("Setting", "Default", "Reason"),
            (
                "`cluster-node-timeout`",
                str(NODE_TIMEOUT_MS),
                f"A shard fails over within seconds. The accepted range is {lowest} to {highest} ms.",
            ),
            (
                "`cluster-require-full-coverage`",
                "no",
                "Losing a shard makes only its own slots unavailable.",
            ),
            (
                "`maxmemory`",
                _FROM_LIMIT,
                "The remainder is for buffers, and for copy-on-write pages during a fork.",
            ),
            (
                "`maxmemory-eviction-tenacity`",
                "25",
                "With Valkey's 10, evicting small keys cannot keep up with writes of large ones.",
            ),
            (
                "`rdbcompression`",
                "no",
                "A fork ends sooner, and so copies fewer pages. Backups and full syncs can be larger.",
            ),
            (
                "`replica-lazy-flush`",
                "no",
                "In a full sync, a replica frees its old data before it loads the new, because both may not fit.",
            ),
            (
                "`repl-backlog-size`",
                _FROM_LIMIT,
                "A replica that reconnects within this much of the stream needs no full sync.",
            ),
            (
                "`cluster-link-sendbuf-limit`",
                _FROM_LIMIT,
                "Published messages that wait for a slow node would otherwise evict every key.",
            ),
            (
                "`maxmemory-clients`",
                _FROM_LIMIT,
                "Clients that read their replies too slowly are disconnected before the server runs out of memory.",
            ),
            (
                "`client-output-buffer-limit`",
                _FROM_LIMIT,
                "It bounds one large reply, and the buffer for a lost replica. It rises with `maxmemory-clients`.",
            ),
            (
                "`client-query-buffer-limit`, `proto-max-bulk-len`",
                _FROM_LIMIT,
                "They bound one request, and a string that `APPEND`, `SETRANGE` or `SETBIT` extends.",
            ),
            (
                "`slot-migration-max-failover-repl-bytes`",
                "8mb, in clusters on Valkey 9.0 and later",
                "With a lower value, slot migrations rarely complete under heavy writes.",
            ),
            (
                "`forkless-infrastructure-enabled`, `forkless-policy`",
                "yes and prefer-forkless, from Valkey 9.2.2 on",
                "Saves and full syncs copy no pages.",
            ),
            (
                "`hotkeys-top-k`, `hotkeys-window-seconds`",
                "16 and 5, from Valkey 9.2 on",
                "`valkeyctl top` reads them.",
            ),
            ("`maxmemory-scripts`", "3%, from Valkey 9.2 on", "Cached `EVAL` scripts would evict keys."),
            ("`hash-seed`", "A generated secret, on Valkey 9.1 and later", "A `SCAN` survives a change of primary."),
            (
                "`appendonly`",
                "yes with `persistence`, otherwise no",
                "A crash loses only the last one or two seconds of writes.",
            ),
            (
                "`save`",
                '"", or Valkey\'s default for a volume without an AOF',
                "RDB snapshots in addition to the AOF would only cost memory and time.",
            ),
        ]
    )


def owned() -> Iterator[str]:
    """Return the table of the settings that a stack config may not set."""
    return _reasons(RESERVED)


def owned_without_cluster() -> Iterator[str]:
    """Return the table of the settings that are additionally reserved in the `replica` and `failover` topologies."""
    return _reasons(RESERVED_FOR_REPLICATION)


def _reasons(reserved: tuple[tuple[str, str], ...]) -> Iterator[str]:
    return table([("Settings", "Reason"), *((_code_list(patterns.split()), why) for patterns, why in reserved)])


def needs_start() -> Iterator[str]:
    """Return the table of the settings that require a restart, with the minor versions in which they do."""
    names = sorted(frozenset[str]().union(*START_ONLY.values()))
    offered = [name for name in names if not reserved_reason(name) and name not in LEGACY_NAMES]
    lines = {name: [line for line in sorted(START_ONLY) if name in START_ONLY[line]] for name in offered}
    return table([("Setting", "Versions"), *((f"`{name}`", ", ".join(found)) for name, found in lines.items())])


def started_with() -> Iterator[str]:
    """Yield the default configuration files of a server."""
    for what, args in (
        ("Topology `cluster`", ClusterArgs(persistence=False)),
        ("Topology `replica`", ReplicaArgs(persistence=False)),
    ):
        texts = {"valkey.conf": base_file(args), "live.conf": live_file(args)}
        for name, text in texts.items():
            yield from (f"{what}, `{name}`:", "", "```", *text.splitlines(), "```", "")


def versions() -> Iterator[str]:
    """Return the table of the supported versions."""
    rows = [(f'`"{line}"`', f"`{image_of(line)}`", str(len(SETTINGS[line]))) for line in sorted(RELEASES, reverse=True)]
    return table([("`version`", "Image", "Number of settings"), *rows])


def _without_repeated_keys(part: Callable[[], Iterator[str]], other: str, title: str) -> Iterator[str]:
    """Yield a table of keys without the rows that the part `other` has too, and then a sentence that names those."""
    header, rule, *rows = part()
    known = set(PARTS[other]())
    yield from (header, rule, *(row for row in rows if row not in known))
    if repeated := [row.split(" | ")[0].removeprefix("| ") for row in rows if row in known]:
        yield from ("", f"These keys are the same as {title}: {', '.join(repeated)}.")


def _nested_models(*models: type[BaseModel]) -> Iterator[type[BaseModel]]:
    for field in (field for model in models for field in model.model_fields.values()):
        for nested in models_in(field.annotation):
            yield from (nested, *_nested_models(nested))


#: Endings of the names of models that another table covers.
_WITHOUT_TABLE = ("Resources", "ImagePullSecret", "NodeScheduling", "InstanceRollout")
_NESTED = [model for model in _nested_models(*INSTANCE_MODELS.values()) if not model.__name__.endswith(_WITHOUT_TABLE)]
#: The name in a marker → the function that yields the section's lines.
PARTS: dict[str, Callable[[], Iterator[str]]] = {
    **{model.__name__: partial(keys, model) for model in (Kubernetes, Resources, *_NESTED)},
    "instance": common,
    "cluster": partial(own_keys, "cluster"),
    "failover": partial(own_keys, "failover"),
    "replica": partial(own_keys, "replica"),
    "defaults": defaults,
    "owned": owned,
    "owned-without-cluster": owned_without_cluster,
    "needs-start": needs_start,
    "started-with": started_with,
    "versions": versions,
    "arguments": arguments,
    "plain-arguments": plain_arguments,
}
_OF_INSTANCE = ("instance", "those of an instance")
_OF_DESTINATION = ("Destination", "in [`backup.destination`](#backupdestination)")
#: The name of a table → the table that has the rows which both share, and how to refer to it.
_SHARED = {
    "replica": ("failover", "for `failover`"),
    "Sentinel": _OF_INSTANCE,
    "Backup": _OF_INSTANCE,
    "Bootstrap": _OF_INSTANCE,
    "Azure": ("S3", "in `s3`"),
    "Gcs": ("S3", "in `s3`"),
    "BootstrapBackup": _OF_DESTINATION,
    "BootstrapRdb": _OF_DESTINATION,
}
PARTS |= {name: partial(_without_repeated_keys, PARTS[name], *shared) for name, shared in _SHARED.items()}
