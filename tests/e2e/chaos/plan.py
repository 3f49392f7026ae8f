"""The actions of a campaign, and the sequence and specs that a seed selects."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Any

from tests.e2e.harness import replication, sandbox
from tests.e2e.harness.environment import VERSION
from valkey_components.args.instance import DEFAULT_REPLICAS

#: Each instance is named after its topology.
INSTANCES = CLUSTER, FAILOVER, REPLICA = "cluster", "failover", "replica"


class Action(StrEnum):
    """A fault, a spec change or a command of `valkeyctl`. The method of `Actions` with the same name performs it."""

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
    CLI_SWITCHOVER = "cli-switchover"
    REPLACE = "replace"
    HOLD = "hold"
    CONFIG_SET = "config-set"


NODE_FAULTS = {Action.POWER_LOSS, Action.FREEZE_NODE, Action.ISOLATE_NODE, Action.PARTITION_PODS}
SPEC_CHANGES = {Action.SETTINGS, Action.SWITCHOVER, Action.SCALE, Action.KILLED_SCALE, Action.KILLED_ROLLOUT}
COMMANDS = {Action.CLI_SWITCHOVER, Action.REPLACE, Action.HOLD, Action.CONFIG_SET}


class Condition(StrEnum):
    """A part that is slow or half broken. The method of `Conditions` with the same name imposes it."""

    SLOW_LINK = "slow-link"
    SLOW_VOLUME = "slow-volume"
    FULL_VOLUME = "full-volume"
    SLOW_API = "slow-api"
    REJECTING_API = "rejecting-api"
    REJECTING_SLICES = "rejecting-slices"
    DEAD_KUBELET = "dead-kubelet"
    SLOW_START = "slow-start"
    THROTTLED_CPU = "throttled-cpu"


VOLUME_CONDITIONS = {Condition.SLOW_VOLUME, Condition.FULL_VOLUME}


class Event(StrEnum):
    """A routine operation. `ROUTINES` has its implementation."""

    NOTHING = "nothing"
    DRAIN = "drain"
    ROLLOUT = "rollout"
    SWITCHOVER = "switchover"
    SCALE = "scale"
    BACKUP = "backup"


@dataclass(frozen=True)
class Pair:
    """A routine event during a degraded condition. Together, they count as a single fault."""

    condition: Condition
    event: Event

    def __str__(self) -> str:
        return f"{self.condition}+{self.event}"


@dataclass(frozen=True)
class Step:
    """An action, and a number that selects its victims by role, because a replay may place the Pods differently."""

    action: Action | Pair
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

    @property
    def degrades_primaries(self) -> bool:
        """Whether the victims of a condition are the primaries, rather than one replica of each."""
        return self.target % 12 < 6


#: The steps on two nodes, where the target selects the node. The `failover` primary starts on node 1, and most
#: Sentinels on node 0. So the first step takes only its Sentinels, the second only itself, and the third both.
TWO_NODE_STEPS = (
    Step(Action.ISOLATE_NODE, 0),
    Step(Action.POWER_LOSS, 1),
    Step(Action.POWER_LOSS, 0),
    Step(Action.DRAIN, 0),
    Step(Action.DRAIN, 1),
)


def parse_step(text: str) -> Step:
    """Parse `action[:target]`, `condition+event[:target]` or `pair:seed`. Raises ValueError."""
    name, _, number = text.partition(":")
    if name == "pair":
        return pair_of(int(number))
    condition, plus, event = name.partition("+")
    action = Pair(Condition(condition), Event(event)) if plus else Action(name)
    return Step(action, int(number or 0))


def pair_of(seed: int) -> Step:
    """Return a pair and a target that depend only on `seed`."""
    random = Random(seed)  # noqa: S311 - must be reproducible
    condition = list(Condition)[int(len(Condition) * random.random())]
    event = list(Event)[int(len(Event) * random.random())]
    return Step(Pair(condition, event), int(12 * random.random()))


def steps_of(seed: int) -> list[Step]:
    """Return every action once, in an order and with targets that depend only on `seed`."""
    random = Random(seed)  # noqa: S311 - must be reproducible
    # Of all methods, only `random` is guaranteed to give the same sequence in every Python version.
    steps: list[Step] = []
    # The commands go last, so that they do not change the steps of the seeds that were recorded without them.
    for is_command in (False, True):
        actions = sorted((one for one in Action if (one in COMMANDS) == is_command), key=lambda _: random.random())
        steps += [Step(action, int(6 * random.random())) for action in actions]
    return steps


def replay_of(seed: int, steps: Sequence[Step], count: int) -> Sequence[Step]:
    """Return the first `count` steps, or all if the specs would otherwise differ."""
    return steps[:count] if specs_of(seed, steps[:count]) == specs_of(seed, steps) else steps


def default_specs() -> dict[str, dict[str, Any]]:
    """Return the default specs without volumes, except for what only saves CPU: agents with bytecode, and no exporter.

    The CPU request is lower too, so that all Pods fit on one node with two cores while the other is drained.
    """
    light = {key: sandbox.small()[key] for key in ("agent", "exporter", "persistence")}
    light["resources"] = {"requests": {"cpu": "40m", "memory": "256Mi"}, "limits": {"memory": "256Mi"}}
    specs = {name: {"architecture": name, "replicas": DEFAULT_REPLICAS, **light} for name in INSTANCES}
    specs[CLUSTER]["shards"] = 3
    return specs


def specs_of(seed: int, steps: Sequence[Step]) -> dict[str, dict[str, Any]]:
    """Return specs with default timeouts and scheduling. Even seeds have volumes, and multiples of 3 run Valkey 8.1.

    Volumes and a backup destination are added if a pair among `steps` needs them.
    """
    pairs = [step.action for step in steps if isinstance(step.action, Pair)]
    common: dict[str, Any] = {
        "version": VERSION if seed % 3 else "8.1",
        "resources": {"requests": {"cpu": "100m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}},
        # Only the keys that create memory pressure have a TTL, so the history is never evicted.
        "config": {"maxmemory-policy": "volatile-lru"},
    }
    if seed % 2 == 0 or any(pair.condition in VOLUME_CONDITIONS for pair in pairs):
        common["persistence"] = {"size": "1Gi", "reclaimPolicy": "Delete"}
    if any(pair.event is Event.BACKUP for pair in pairs):
        common["backup"] = {"schedule": "never", "destination": {"pvc": {"size": "1Gi"}}}
    sentinel = {"resources": replication.sentinel_section()["resources"]}
    return {
        CLUSTER: sandbox.small(automaticSwitchover=True, **common),
        FAILOVER: replication.small(FAILOVER, sentinel=sentinel, **common),
        REPLICA: replication.small(REPLICA, **common),
    }
