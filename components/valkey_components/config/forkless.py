"""The instances that save and sync without a fork, and therefore hold more data in the same limit (ADR 30). Pure.

Source: `resolveBgsaveType`, `startBgsaveForReplication` and the callers of `serverFork` in Valkey 9.2.
"""

from collections.abc import Mapping

from valkeyctl.dataplane.settings import FORKLESS_INFRASTRUCTURE, FORKLESS_POLICY, PREFER_FORKLESS

from ..args.cluster import ClusterSettings
from ..args.replication import ReplicationSettings
from .versions import has_reliable_forkless

#: The values without which a save, a sync or a rewrite forks. A directive that is not set has this value.
_WITHOUT_FORKS = {"appendonly": "no", "dual-channel-replication-enabled": "no", "repl-compression": "no"}


def forkless_defaults(image: str, config: Mapping[str, str]) -> dict[str, str]:
    """Return the directives that make saves and full syncs forkless, unless the image or `config` rules that out."""
    if not has_reliable_forkless(image) or config.get(FORKLESS_INFRASTRUCTURE) == "no":
        return {}
    return {FORKLESS_INFRASTRUCTURE: "yes", FORKLESS_POLICY: PREFER_FORKLESS}


def never_forks(args: ClusterSettings | ReplicationSettings, settings: Mapping[str, str]) -> bool:
    """Return whether no routine work forks a server with these effective `settings`."""
    if not has_reliable_forkless(args.server_image) or settings.get(FORKLESS_POLICY) != PREFER_FORKLESS:
        return False
    if any(settings.get(name, value) != value for name, value in _WITHOUT_FORKS.items()):
        return False
    # A slot migration always forks. So does every save with a module that has not opted in, which no spec shows.
    if isinstance(args, ClusterSettings) or args.modules:
        return False
    # A forkless backup passes through a file, which must not get the Pod with the only copy evicted.
    has_place_for_file = args.persistence is not None or args.replicas > 0
    return args.backup is None or has_place_for_file
