"""The two directives whose change can evict keys: `maxmemory` and `maxmemory-policy`."""

from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.memory_budget import MAXMEMORY

MAXMEMORY_POLICY = "maxmemory-policy"
EVICTION_DIRECTIVES = (MAXMEMORY, MAXMEMORY_POLICY)
DEFAULT_POLICY = "noeviction"
"""Valkey's default `maxmemory-policy`."""
#: The families of policies, from the one that may evict no key to the one that may evict any.
_FAMILIES = ("noeviction", "volatile", "allkeys")


def tightens(name: str, old: str | None, new: str | None) -> bool:
    """Return whether a change lowers `maxmemory`, or lets the policy evict more kinds of keys.

    The values have the form that `CONFIG GET` returns, and None stands for Valkey's default.
    """
    if name == MAXMEMORY:
        old_limit, new_limit = (int(value) if value and value.isdecimal() else 0 for value in (old, new))
        return new_limit > 0 and (old_limit == 0 or new_limit < old_limit)
    return name == MAXMEMORY_POLICY and _reach(new) > _reach(old)


def would_lose_data(memory: Memory, name: str, value: str) -> bool:
    """Return whether a change that `tightens` would make this server evict keys or reject writes at once."""
    return memory.used > int(value) if name == MAXMEMORY else memory.is_full


def _reach(policy: str | None) -> int:
    family = (policy or DEFAULT_POLICY).partition("-")[0]
    return _FAMILIES.index(family) if family in _FAMILIES else len(_FAMILIES)
