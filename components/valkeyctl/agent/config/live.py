"""Changes to the running server's directives. They share one `CONFIG SET`, so either all of them change or none."""

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from valkeyctl.agent.server.client import info_fields
from valkeyctl.dataplane.connection.wire import RawErrorReply, ServerConnection
from valkeyctl.dataplane.info import listed_replicas
from valkeyctl.dataplane.memory_budget import DIRECTIVES, LOAN_DIRECTIVES, MAXMEMORY, OUTPUT_BUFFER_LIMIT, MemoryBudget
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.settings import (
    FORKLESS_POLICY,
    PREFER_FORKLESS,
    changed_settings,
    is_partly_reported,
    parse_config_get,
    read_directives,
)

MIN_REPLICAS = "min-replicas-to-write"


class ConfigSetError(Exception):
    """An error raised when the server rejects a configuration command. The message gives the reason."""


@dataclass(frozen=True)
class DesiredConfig:
    """The directives that the local server should have.

    Attributes:
        settings: The values to apply, by directive name.
        text: The same configuration as a file, for the next start in this Pod.
        postponed: The reason for each directive that this Pod cannot apply now. Such a directive keeps its previous
            value in `settings` and `text`.
        without_default: Removed directives whose default is unknown. They keep their values until the next start.
        awaited_replicas: The number of in-sync replicas that a postponed `min-replicas-to-write` waits for, or 0.
    """

    settings: Mapping[str, str]
    text: str
    postponed: Mapping[str, str] = field(default_factory=dict[str, str])
    without_default: tuple[str, ...] = ()
    awaited_replicas: int = 0


def unsupported_directives(version: str, newer: Mapping[str, str]) -> set[str]:
    """Return the directives that a server of `version`, such as "8.1.8", does not support. Pure.

    `newer` is the content of `files.NEWER`. An unlisted minor version is treated like the next newer listed one. The
    result is empty if there is no such version, or if `version` is "".
    """
    versions = sorted((_minor_version(minor), names) for minor, names in newer.items())
    return set(next((names for minor, names in versions if version and minor >= _minor_version(version)), "").split())


def forks_until_replaced(base: str, new_base: str) -> bool:
    """Return whether only a new Pod saves and syncs without a fork, given the two files `files.BASE`. Pure."""

    def is_forkless(text: str) -> bool:
        directives = read_directives(text)
        return directives.get(FORKLESS_POLICY) == PREFER_FORKLESS and "loadmodule" not in directives

    return is_forkless(new_base) and not is_forkless(base)


def _minor_version(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".")[:2])


def count_in_sync_replicas(info: Mapping[str, str]) -> float:
    """Return the number of in-sync replicas in `INFO`, or infinity for a replica, which needs none. Pure."""
    if ServerInfo(info).is_replica:
        return math.inf
    # A replica that is still loading is listed as online, but has not acknowledged an offset.
    return sum(one.online and one.offset > 0 and one.lag_s in (0, 1) for one in listed_replicas(info))


def desired_config(
    text: str,
    applied: str,
    defaults: Mapping[str, str],
    *,
    memory_limit: int | None = None,
    new_memory_limit: int = 0,
    unsupported: Collection[str] = (),
    in_sync: float = math.inf,
    awaits_volume: bool = False,
) -> DesiredConfig:
    """Compute the directives that this Pod can apply from the spec. Pure.

    A directive that was removed from the spec returns to its default.

    Args:
        text: The live directives in the spec.
        applied: The live directives that were last applied.
        defaults: The server's default values.
        memory_limit: The server's memory limit in bytes, from this Pod's template or last resize, or None.
        new_memory_limit: The memory limit of a new Pod. If it is larger, directives that need more memory are
            postponed.
        unsupported: The directives to postpone until the Pod has another version of the server. `maxmemory` stands
            for a server that still forks, and only its increase to a forkless share is postponed.
        in_sync: The result of `count_in_sync_replicas`. An increase of `min-replicas-to-write` is postponed until
            enough replicas are in sync, because the primary would refuse all writes meanwhile.
        awaits_volume: Whether only a new Pod has a PVC. Otherwise every member would fork at once, and fill the disk of
            its Kubernetes node.
    """
    desired = read_directives(text)
    before = read_directives(applied)
    removed = {name: defaults[name] for name in before if name not in desired and name in defaults}
    without_default = tuple(sorted(name for name in before if name not in desired and name not in defaults))
    settings = {**removed, **desired}
    postponed = {
        name: f"this server's version does not support {value!r}; it applies in a Pod whose version does"
        for name, value in desired.items()
        if name in unsupported and name not in DIRECTIVES
    }
    for name in ("appendonly", "save") if awaits_volume else ():
        if desired.get(name) != before.get(name):
            postponed[name] = "it needs a volume; it applies when the Pod is replaced"
    maxmemory = settings.get(MAXMEMORY, "")
    if memory_limit is not None and maxmemory.isdigit():
        limit_grows = new_memory_limit > memory_limit
        increases = limit_grows and 0 < int(before.get(MAXMEMORY, "0")) < int(maxmemory)
        # 0 means unlimited. This Pod gets it only if the spec combines it with this Pod's limit.
        fits = int(maxmemory) < memory_limit if int(maxmemory) else new_memory_limit == memory_limit
        if increases or not fits:
            postponed[MAXMEMORY] = (
                f"{maxmemory} is too high for this Pod's memory limit, {memory_limit}; it waits for a larger one"
            )
        if limit_grows:
            reason = "it is sized for the new memory limit; it applies when the Pod is resized or replaced"
            postponed |= {name: reason for name in DIRECTIVES if name != MAXMEMORY and name in desired}
    if MAXMEMORY in unsupported and _rises_to_forkless_share(before, maxmemory, new_memory_limit):
        reason = "it leaves no room for a fork; it applies when the Pod is replaced"
        postponed |= dict.fromkeys((MAXMEMORY, OUTPUT_BUFFER_LIMIT), reason)
    min_replicas = desired.get(MIN_REPLICAS, "")
    awaited = 0
    if min_replicas.isdigit() and int(min_replicas) > max(in_sync, int(before.get(MIN_REPLICAS, "0"))):
        awaited = int(min_replicas)
        postponed[MIN_REPLICAS] = (
            f"{min_replicas!r} applies once that many replicas are in sync; the primary would reject writes now"
        )
    if postponed:
        settings = {name: value for name, value in settings.items() if name not in postponed}
        settings |= {name: before[name] for name in postponed if name in before}
        text = _with_previous_values(text, applied, postponed)
    return DesiredConfig(settings, text, postponed, without_default, awaited)


def _rises_to_forkless_share(before: Mapping[str, str], maxmemory: str, limit: int) -> bool:
    if not maxmemory.isdigit() or not MemoryBudget(limit, int(maxmemory)).raised_percent:
        return False
    return 0 < int(before.get(MAXMEMORY, "0")) < int(maxmemory)


def _with_previous_values(text: str, applied: str, names: Collection[str]) -> str:
    """Return `text` with its lines for the directives `names` replaced by those in `applied`, if there are any."""
    lines = [line for line in text.splitlines() if line.partition(" ")[0] not in names]
    previous = [line for line in applied.splitlines() if line.partition(" ")[0] in names]
    return "\n".join([*lines, *previous, ""])


def version_of(link: ServerConnection) -> str:
    """Return the server's version, such as "8.1.8". Raises MalformedReplyError, and as `ServerConnection.execute`."""
    return info_fields(link.execute(("INFO", "server"))[0]).get("valkey_version", "")


def config_get(link: ServerConnection, names: Collection[str]) -> dict[str, str]:
    """Return the server's values of the directives, by `CONFIG GET`.

    Raises ConfigSetError, and as `ServerConnection.execute`.
    """
    if not names:
        return {}
    reply = link.execute(("CONFIG", "GET", *names))[0]
    if isinstance(reply, RawErrorReply):
        raise ConfigSetError(reply.text)
    return parse_config_get(list(reply)) if isinstance(reply, list) else {}


def listed_settings(link: ServerConnection, settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings whose directives the server lists. Raises as `config_get`.

    A patch release can drop a directive, such as `sanitize-dump-payload`. The server then still accepts it in a file,
    but rejects every `CONFIG SET` that contains it.
    """
    listed = config_get(link, settings)
    return {name: value for name, value in settings.items() if name in listed}


def config_set(link: ServerConnection, settings: Mapping[str, str]) -> dict[str, str]:
    """Apply the directives that differ with one `CONFIG SET`, and return them. Idempotent.

    Raises ConfigSetError if the server rejects the command, in which case nothing changed, or if a value reads back
    differently. Also raises as `ServerConnection.execute`, in which case the outcome is unknown.
    """
    changed = changed_settings(settings, config_get(link, settings))
    # A change to one directive of the memory guard's loan ends it for all.
    names = {*changed, *(LOAN_DIRECTIVES if changed.keys() & LOAN_DIRECTIVES else ())}
    sent = {name: value for name, value in settings.items() if name in names or is_partly_reported(name, value)}
    if not sent:
        return {}
    reply = link.execute(("CONFIG", "SET", *(word for pair in sent.items() for word in pair)))[0]
    if isinstance(reply, RawErrorReply):
        raise ConfigSetError(reply.text)
    actual = config_get(link, names)
    for name, value in changed_settings(changed, actual).items():
        raise ConfigSetError(f"CONFIG GET {name} returns {actual.get(name)!r} after it was set to {value!r}")
    return changed
