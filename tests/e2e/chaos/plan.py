"""The actions of a campaign, and the sequence and specs that a seed selects."""

from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Any

from tests.e2e.harness import replication, sandbox

#: Each instance is named after its topology.
INSTANCES = CLUSTER, FAILOVER, REPLICA = "cluster", "failover", "replica"


class Action(StrEnum):
    """A fault or a spec change. The method of `Actions` with the same name performs it."""

    KILL_SERVER = "kill-server"
    KILL_AGENT = "kill-agent"
    FREEZE_SERVER = "freeze-server"
    FREEZE_AGENT = "freeze-agent"
    DELETE_POD = "delete-pod"
    FORCE_DELETE_POD = "force-delete-pod"
    MEMORY_PRESSURE = "memory-pressure"
    DRAIN = "drain"
    POWER_LOSS = "power-loss"
    FREEZE_NODE = "freeze-node"
    ISOLATE_NODE = "isolate-node"
    PARTITION_PODS = "partition-pods"
    API_OUTAGE = "api-outage"
    DNS_OUTAGE = "dns-outage"
    SETTINGS = "settings"
    SWITCHOVER = "switchover"
    SCALE = "scale"
    KILLED_SCALE = "killed-scale"
    KILLED_ROLLOUT = "killed-rollout"


NODE_FAULTS = {Action.POWER_LOSS, Action.FREEZE_NODE, Action.ISOLATE_NODE, Action.PARTITION_PODS}
SPEC_CHANGES = {Action.SETTINGS, Action.SWITCHOVER, Action.SCALE, Action.KILLED_SCALE, Action.KILLED_ROLLOUT}


@dataclass(frozen=True)
class Step:
    """An action, and a number that selects its victims by role, because a replay may place the Pods differently."""

    action: Action
    target: int = 0

    def __str__(self) -> str:
        return f"{self.action}:{self.target}"

    @property
    def shard(self) -> int:
        """The shard of the cluster whose primary is a victim, together with the primaries of the other instances."""
        return self.target % 3

    @property
    def instance(self) -> str:
        """The instance whose primary selects the Kubernetes node. The cluster has a primary on every node."""
        return (REPLICA, FAILOVER)[self.target % 2]


def parse_step(text: str) -> Step:
    """Parse `action` or `action:target`. Raises ValueError."""
    action, _, target = text.partition(":")
    return Step(Action(action), int(target or 0))


def steps_of(seed: int) -> list[Step]:
    """Return every action once, in an order and with targets that depend only on `seed`."""
    random = Random(seed)  # noqa: S311 - must be reproducible
    # Of all methods, only `random` is guaranteed to give the same sequence in every Python version.
    return [Step(action, int(6 * random.random())) for action in sorted(Action, key=lambda _: random.random())]


def specs_of(seed: int) -> dict[str, dict[str, Any]]:
    """Return specs with default timeouts and scheduling. Even seeds have volumes, and multiples of 3 run Valkey 8.1."""
    common = {
        "version": "9.1" if seed % 3 else "8.1",
        "resources": {"requests": {"cpu": "100m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}},
        # Only the keys that create memory pressure have a TTL, so the history is never evicted.
        "config": {"maxmemory-policy": "volatile-lru"},
        **({} if seed % 2 else {"persistence": {"size": "1Gi", "reclaimPolicy": "Delete"}}),
    }
    sentinel = {"resources": replication.sentinel_section()["resources"]}
    return {
        CLUSTER: sandbox.small(automaticSwitchover=True, **common),
        FAILOVER: replication.small(FAILOVER, sentinel=sentinel, **common),
        REPLICA: replication.small(REPLICA, **common),
    }
