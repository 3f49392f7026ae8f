"""The division of a server container's memory limit, and the directives that enforce it (ADR 30). Pure.

    limit = data and client buffers (50% to 80%) + replication buffers, copy-on-write and overhead

Valkey counts client buffers and the replication backlog toward `maxmemory`, but not the rest. No directive bounds
copy-on-write, so the default leaves room for an ordinary fork, unless the server never forks. The agent's memory guard
is the last resort.
"""

import math
from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass

MIB = 1 << 20

MAXMEMORY = "maxmemory"
MAXMEMORY_CLIENTS = "maxmemory-clients"
OUTPUT_BUFFER_LIMIT = "client-output-buffer-limit"
QUERY_BUFFER_LIMIT = "client-query-buffer-limit"
MAX_BULK_LENGTH = "proto-max-bulk-len"
BACKLOG_SIZE = "repl-backlog-size"
BUS_BUFFER_LIMIT = "cluster-link-sendbuf-limit"
DIRECTIVES = (
    MAXMEMORY,
    MAXMEMORY_CLIENTS,
    OUTPUT_BUFFER_LIMIT,
    QUERY_BUFFER_LIMIT,
    MAX_BULK_LENGTH,
    BACKLOG_SIZE,
    BUS_BUFFER_LIMIT,
)
"""The directives whose defaults depend on the memory limit."""
LOAN_DIRECTIVES = (MAXMEMORY_CLIENTS, OUTPUT_BUFFER_LIMIT, QUERY_BUFFER_LIMIT)
"""The directives that `with_loan` changes."""
SYNC_DELAY = "repl-diskless-sync-delay"
SYNC_BACKOFF_S = (1, 3, 7, 15, 31, 63)
"""The values of `SYNC_DELAY` with which the memory guard spaces out failing full syncs. They are not drift."""

SMALL_PERCENT = 50
"""The default `maxmemory`, as a percentage of the first GiB of the limit, apart from the growth of the backlog."""
LARGE_PERCENT = 60
"""The same for the rest of the limit."""
CROWDED_PERCENT = 70
"""The same for `MemoryBudget.crowded`."""
FORKLESS_PERCENT = 80
"""The same if no routine work forks. Below 1 GiB, the server's fixed overhead would leave too little."""
FORKLESS_SYNC_PERCENT = 60
"""The same if only full syncs do not fork. At 70%, an AOF rewrite under 12,000 writes a second reaches the guard."""
# Valkey's own defaults. The budget never raises them.
_VALKEY_QUERY_BUFFER = 1024 * MIB
_VALKEY_BULK_LENGTH = 512 * MIB
_VALKEY_PUBSUB_HARD = 32 * MIB
_VALKEY_PUBSUB_SOFT = 8 * MIB
_VALKEY_PUBSUB_SOFT_S = 60
_SMALL_LIMIT = 1024 * MIB
_MIN_BACKLOG = 10 * MIB
_MAX_RESERVE = 512 * MIB
_LIMIT_STEP = 64 * MIB
_LOAN_S = "601"
"""Seconds for which one client may exceed its default output buffer limit. The unusual number identifies a loan."""


@dataclass(frozen=True)
class MemoryBudget:
    """The shares of one memory limit. All sizes are in bytes.

    Attributes:
        limit: The memory limit of the server container.
        configured_maxmemory: The `maxmemory` in the spec, or None for the default.
    """

    limit: int
    configured_maxmemory: int | None = None

    @classmethod
    def crowded(cls, limit: int) -> MemoryBudget:
        """Return the budget with the most data that a limit holds safely if the server forks."""
        return cls(limit, limit * CROWDED_PERCENT // 100 + _extra_backlog(limit))

    @classmethod
    def raised(cls, limit: int, percent: int) -> MemoryBudget:
        """Return the default budget with `FORKLESS_PERCENT` or `FORKLESS_SYNC_PERCENT`, or the usual one for 0."""
        return cls(limit, _raised_maxmemory(limit, percent) if percent else None)

    @property
    def raised_percent(self) -> int:
        """Return the `percent` of `raised` if `maxmemory` is such a default, and otherwise 0."""
        shares = (FORKLESS_PERCENT, FORKLESS_SYNC_PERCENT)
        return next((percent for percent in shares if self.maxmemory == _raised_maxmemory(self.limit, percent)), 0)

    @property
    def has_forkless_share(self) -> bool:
        """Return whether `maxmemory` is the default of a server for which no routine work forks."""
        return self.raised_percent == FORKLESS_PERCENT

    @property
    def is_default(self) -> bool:
        """Return whether `maxmemory` is one of the defaults, and so follows the limit."""
        return self.maxmemory == self._default_maxmemory or self.raised_percent > 0

    @property
    def maxmemory(self) -> int:
        """Return the memory for data, client buffers and the replication backlog. 0 means no limit."""
        return self._default_maxmemory if self.configured_maxmemory is None else self.configured_maxmemory

    @property
    def _default_maxmemory(self) -> int:
        return _default_share(self.limit) + _extra_backlog(self.limit)

    @property
    def backlog(self) -> int:
        """Return the size of the replication backlog: a 64th of the limit, and at least Valkey's default.

        It counts toward `maxmemory`, whose defaults and `crowded` value grow by the same amount. Within any other
        `maxmemory`, a larger backlog would evict keys, so it stays at Valkey's default.
        """
        if self.is_default or self.maxmemory in (0, self.crowded(self.limit).maxmemory):
            return _MIN_BACKLOG + _extra_backlog(self.limit)
        return _MIN_BACKLOG

    @property
    def bus_buffer(self) -> int:
        """Return the unsent bytes at which a cluster bus link is closed. All links share each published message."""
        return self.limit // 16

    @property
    def client_buffers(self) -> int:
        """Return the memory of all clients together, above which the server disconnects the largest."""
        return self.limit // 8

    @property
    def largest_request(self) -> int:
        """Return the bound on one request or string, which also applies to clients with `CLIENT NO-EVICT`."""
        return self.limit // 4

    @property
    def replication_buffer(self) -> int:
        """Return the output buffer limit of replicas: half of the memory above `maxmemory`, and never 0 (unlimited).

        All replicas share one buffer. Slot migration uses a separate buffer with the same limit.
        """
        return max(1, (self.limit - self.maxmemory) // 2)

    @property
    def reserve(self) -> int:
        """Return the memory that absorbs the writes between two checks of the memory guard."""
        return min(self.limit // 8, _MAX_RESERVE)

    @property
    def throttle_at(self) -> int:
        """Return the container's usage at which the memory guard delays writes."""
        return self.limit - self.reserve

    @property
    def critical_at(self) -> int:
        """Return the container's usage at which `memory.sh` ends the server's child process."""
        return self.limit - self.reserve // 2

    def stream_credit(self, used: int) -> int:
        """Return what a standby may read from its source between two checks. It can hold each byte four times."""
        return max((self.throttle_at - used) // 4, MIB // 8)

    def directives(self) -> dict[str, str]:
        """Return the value of each of `DIRECTIVES`, in the form that `CONFIG GET` returns."""
        clients = self.client_buffers
        pubsub = f"{min(clients, _VALKEY_PUBSUB_HARD)} {min(clients, _VALKEY_PUBSUB_SOFT)} {_VALKEY_PUBSUB_SOFT_S}"
        return {
            MAXMEMORY: str(self.maxmemory),
            MAXMEMORY_CLIENTS: str(clients),
            # `maxmemory-clients` is checked only between commands, so it does not stop one large reply.
            OUTPUT_BUFFER_LIMIT: f"normal {clients} 0 0 replica {self.replication_buffer} 0 0 pubsub {pubsub}",
            QUERY_BUFFER_LIMIT: str(min(self.largest_request, _VALKEY_QUERY_BUFFER)),
            MAX_BULK_LENGTH: str(min(self.largest_request, _VALKEY_BULK_LENGTH)),
            BACKLOG_SIZE: str(self.backlog),
            BUS_BUFFER_LIMIT: str(self.bus_buffer),
        }


def _default_share(limit: int) -> int:
    small = min(limit, _SMALL_LIMIT)
    return (small * SMALL_PERCENT + (limit - small) * LARGE_PERCENT) // 100


def _raised_maxmemory(limit: int, percent: int) -> int | None:
    """Return `maxmemory` for a higher share than the usual one, or None if the limit is too small for that."""
    return limit * percent // 100 + _extra_backlog(limit) if limit >= _SMALL_LIMIT else None


def _extra_backlog(limit: int) -> int:
    return max(0, limit // 64 - _MIN_BACKLOG)


def limit_for(maxmemory: int, *, raised_percent: int = 0) -> int:
    """Return a limit, in bytes and a multiple of 64 MiB, whose default `maxmemory` is at least this.

    `raised_percent` is that of the server's default budget. The growth of the backlog does not count, because it holds
    no data.
    """
    limits = range(_LIMIT_STEP, maxmemory * 100 // SMALL_PERCENT + 2 * _LIMIT_STEP, _LIMIT_STEP)
    limit = limits[bisect_left(limits, maxmemory, key=_default_share)]
    if not raised_percent:
        return limit
    steps = math.ceil(maxmemory * 100 / raised_percent / _LIMIT_STEP)
    return min(limit, max(steps * _LIMIT_STEP, _SMALL_LIMIT))


def limit_for_fork(resident: int, maxmemory: int, *, copied: float, buffered: float) -> int:
    """Return the smallest limit, a multiple of 64 MiB, with which a fork delays no write if `maxmemory` is kept.

    `copied` is the copy-on-write of the whole fork, and `buffered` what a replica's output buffer takes meanwhile.
    """
    peak = resident + copied + buffered
    return math.ceil(max(peak + min(peak / 7, _MAX_RESERVE), maxmemory + 4 * buffered) / _LIMIT_STEP) * _LIMIT_STEP


def with_replication_buffer(overridden: Mapping[str, str], spec: Mapping[str, str], limit: int) -> dict[str, str]:
    """Return the `overridden` directives, which include `maxmemory`, with the replicas' buffer limit for that value.

    That buffer gets a share of the memory above `maxmemory`. A limit that the spec or an override sets is kept.
    """
    if not overridden[MAXMEMORY].isdecimal():
        return dict(overridden)
    output = buffer_limits(spec.get(OUTPUT_BUFFER_LIMIT, ""))
    before, after = (MemoryBudget(limit, int(settings.get(MAXMEMORY, 0))) for settings in (spec, overridden))
    if output.get("replica") != (str(before.replication_buffer), "0", "0"):
        return dict(overridden)
    output["replica"] = (str(after.replication_buffer), "0", "0")
    return {OUTPUT_BUFFER_LIMIT: _format_limits(output), **overridden}


def with_loan(settings: Mapping[str, str], spare: int, *, has_aof: bool) -> dict[str, str]:
    """Return `settings` with client buffers that may use `spare` bytes of `maxmemory`, unless `config` has set them.

    The default output buffer limits become the soft limits, so that `without_loan` needs no other state.
    """
    own = settings[MAXMEMORY_CLIENTS]
    output = buffer_limits(settings[OUTPUT_BUFFER_LIMIT])
    is_default = output["normal"] == (own, "0", "0") and settings[QUERY_BUFFER_LIMIT] == _query_buffer_for(own)
    if not (is_default and 0 < int(own) < spare):
        return dict(settings)
    # `maxmemory-clients` is checked only between commands, so one reply of the same size can come on top of it.
    lent = (spare + int(own)) // 2
    # Each member holds a write twice while it replicates it, and four times with an AOF (measured on 8.1 and 9.1).
    request = min(max(int(own), lent // (2 if has_aof else 1)), int(settings[QUERY_BUFFER_LIMIT]))
    output["normal"] = (str(lent), own, _LOAN_S)
    replica, *soft = output["replica"]
    if soft == ["0", "0"] and 0 < int(replica) < request * 5 // 4:  # The allocator rounds up by as much as a quarter.
        output["replica"] = (str(request * 5 // 4), replica, _LOAN_S)
    return {**settings, **dict(zip(LOAN_DIRECTIVES, (str(lent), _format_limits(output), str(request)), strict=True))}


def without_loan(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the reply to `CONFIG GET` as it was before `with_loan`, or unchanged if it is not a result of that."""
    output = buffer_limits(settings.get(OUTPUT_BUFFER_LIMIT, ""))
    lent, own, seconds = output.get("normal", ("", "", ""))
    if seconds != _LOAN_S or not set(LOAN_DIRECTIVES) <= settings.keys():
        return dict(settings)
    defaults = {name: (limits[1], "0", "0") if limits[2] == _LOAN_S else limits for name, limits in output.items()}
    values = (own, _format_limits(defaults), _query_buffer_for(own))
    before = {**settings, **dict(zip(LOAN_DIRECTIVES, values, strict=True))}
    is_loan = settings in [with_loan(before, 2 * int(lent) - int(own), has_aof=has_aof) for has_aof in (False, True)]
    return before if is_loan else dict(settings)


def _query_buffer_for(clients: str) -> str:
    """Return the default `client-query-buffer-limit` that goes with a default `maxmemory-clients`."""
    return str(min(MemoryBudget(8 * int(clients)).largest_request, _VALKEY_QUERY_BUFFER))


def _format_limits(classes: Mapping[str, tuple[str, ...]]) -> str:
    """Return `client-output-buffer-limit` as `CONFIG GET` does."""
    return " ".join(" ".join((name, *limits)) for name, limits in classes.items()).replace("replica", "slave")


def fit_to_limit(settings: Mapping[str, str], *, spec_limit: int | None, actual_limit: int | None) -> dict[str, str]:
    """Return `settings` for a container whose memory limit may be lower than the one in its Pod template.

    A LimitRange, an admission webhook or an in-place resize can cause that. Each of `DIRECTIVES` is then at most its
    value in the `crowded` budget of `actual_limit`, which evicts the fewest keys, because nothing previews the change.
    A server that has the forkless share keeps that share. A higher limit changes nothing, because the other members
    may not have it.

    Args:
        settings: Directives in the form that `CONFIG GET` returns.
        spec_limit: The limit in the Pod template in bytes, or None if it has none.
        actual_limit: The container's limit in bytes, or None if it has none or it is unknown.
    """
    # Whole MiB only: a cgroup rounds its limit down to pages, and `pulumi up` must get the same result from the Pod.
    if actual_limit is None or (spec_limit is not None and actual_limit // MIB >= spec_limit // MIB):
        return dict(settings)
    limit = actual_limit // MIB * MIB
    budget = MemoryBudget.crowded(limit)
    is_forkless = MemoryBudget(spec_limit or 0, int(settings.get(MAXMEMORY, 0))).has_forkless_share
    if is_forkless and limit >= _SMALL_LIMIT:
        budget = MemoryBudget.raised(limit, FORKLESS_PERCENT)
    fitted = budget.directives()
    for name in fitted.keys() & settings.keys():
        lower = _lower_buffer_limits if name == OUTPUT_BUFFER_LIMIT else _lower
        fitted[name] = lower(settings[name], fitted[name])
    return {**settings, **fitted}


def buffer_limits(value: str) -> dict[str, tuple[str, ...]]:
    """Parse `client-output-buffer-limit` into a map from client class to (hard limit, soft limit, seconds)."""
    words = value.replace("slave", "replica").split()
    return {words[index]: tuple(words[index + 1 : index + 4]) for index in range(0, len(words), 4)}


def _lower(value: str, bound: str) -> str:
    """Return the lower of two limits, where 0 is no limit. A percentage of `maxmemory` follows that, and is kept."""
    return value if value.endswith("%") or 0 < int(value) < int(bound) else bound


def _lower_buffer_limits(value: str, bound: str) -> str:
    bounds = buffer_limits(bound)
    classes = {**bounds, **buffer_limits(value)}
    return " ".join(" ".join((name, _lower(hard, bounds[name][0]), *soft)) for name, (hard, *soft) in classes.items())
