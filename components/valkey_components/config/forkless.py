"""The instances that save and sync without a fork, and therefore hold more data in the same limit (ADR 30). Pure.

Source: `resolveBgsaveType`, `startBgsaveForReplication` and the callers of `serverFork` in Valkey 9.2.
"""

from collections.abc import Mapping

from valkeyctl.dataplane.memory_budget import FORKLESS_PERCENT, FORKLESS_SYNC_PERCENT, MemoryBudget
from valkeyctl.dataplane.settings import FORKLESS_INFRASTRUCTURE, FORKLESS_POLICY, PREFER_FORKLESS

from ..args.cluster import ClusterSettings
from ..args.replication import ReplicationSettings
from .versions import has_reliable_forkless

#: The directives that make a full sync fork, unless they have their default, `no`.
_FORKING_DIRECTIVES = ("dual-channel-replication-enabled", "repl-compression")

Settings = ClusterSettings | ReplicationSettings


def forkless_defaults(image: str, config: Mapping[str, str]) -> dict[str, str]:
    """Return the directives that make saves and full syncs forkless, unless the image or `config` rules that out."""
    if not has_reliable_forkless(image) or config.get(FORKLESS_INFRASTRUCTURE) == "no":
        return {}
    return {FORKLESS_INFRASTRUCTURE: "yes", FORKLESS_POLICY: PREFER_FORKLESS}


def default_budget(args: Settings, settings: Mapping[str, str], limit: int) -> MemoryBudget:
    """Return the division of `limit` bytes for the work that still forks with these effective `settings`."""
    return MemoryBudget.raised(limit, raised_percent(args, settings))


def raised_percent(args: Settings, settings: Mapping[str, str]) -> int:
    """Return the share for data that `default_budget` has with a limit that is large enough, or 0 for the usual one."""
    if never_forks(args, settings):
        return FORKLESS_PERCENT
    return FORKLESS_SYNC_PERCENT if _syncs_without_fork(args, settings) else 0


def never_forks(args: Settings, settings: Mapping[str, str]) -> bool:
    """Return whether no routine work forks a server. A slot migration and an AOF rewrite always do."""
    if not _syncs_without_fork(args, settings) or isinstance(args, ClusterSettings) or settings["appendonly"] == "yes":
        return False
    # A forkless backup passes through a file, which must not get the Pod with the only copy evicted.
    has_place_for_file = args.persistence is not None or args.replicas > 0
    return args.backup is None or has_place_for_file


def _syncs_without_fork(args: Settings, settings: Mapping[str, str]) -> bool:
    if not has_reliable_forkless(args.server_image) or settings.get(FORKLESS_POLICY) != PREFER_FORKLESS:
        return False
    # Every save forks with a module that has not opted in, and no spec shows whether it has.
    return not args.modules and all(settings.get(name, "no") == "no" for name in _FORKING_DIRECTIVES)
