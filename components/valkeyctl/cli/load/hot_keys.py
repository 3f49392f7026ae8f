"""The keys that servers of Valkey 9.2 report as the most accessed ones, under any eviction policy.

A server samples its clients' commands, so no key is missed for being outside our own sample. Source:
https://valkey.io/commands/hotkeys-get/.
"""

import heapq
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, cast

from valkeyctl.cli.load.key_scan import display_name
from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.settings import HOT_KEYS_DIRECTIVE, parse_config_get


@dataclass(frozen=True)
class HotKey:
    """One key on one server, with the estimated rate of its reads and writes in the server's last window."""

    key: str
    pod: str
    database: int
    accesses_per_second: int


def read_hot_keys(pool: ConnectionPool, endpoints: Mapping[Member, Endpoint], count: int) -> list[HotKey] | None:
    """Return the `count` most accessed keys of all servers, or None if none of them reports any ranking."""
    rankings = {member: one for member, one in pool.each(endpoints, _query).items() if isinstance(one, list)}
    if not rankings:
        return None
    keys = (
        HotKey(display_name(entry[b"key"]), endpoints[member].pod, entry[b"db"], entry[b"qps"])
        for member, ranking in sorted(rankings.items())
        for entry in ranking
    )
    return heapq.nlargest(count, keys, key=lambda key: key.accesses_per_second)


def _query(client: Client) -> list[dict[bytes, Any]] | None:
    (config,) = raise_errors(client.execute([("CONFIG", "GET", HOT_KEYS_DIRECTIVE)]))
    capacity = int(parse_config_get(config).get(HOT_KEYS_DIRECTIVE, "0"))
    if not capacity:
        return None
    (entries,) = raise_errors(client.execute([("HOTKEYS", "GET")]))
    ranking = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in cast("list[list[Any]]", entries)]
    return without_noise(ranking, capacity)


def without_noise(ranking: list[dict[bytes, Any]], capacity: int) -> list[dict[bytes, Any]]:
    """Return the entries that stand out in a ranking of at most `capacity` keys. Pure.

    In a full ranking, a new key inherits the count of the one that it replaces, and half of that is reported. Under
    an even load, keys that were accessed once therefore all get about the lowest rate.
    """
    if len(ranking) < capacity:
        return ranking
    lowest = min(entry[b"qps"] for entry in ranking)
    return [entry for entry in ranking if entry[b"qps"] > 2 * lowest]
