"""The capacity check that runs against the live cluster before the first slot is migrated.

It passes once per `pulumi up` and is not repeated during the migration, because a half-finished rebalance is worse than
a full shard. Migrations that have already started always continue.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Dialer
from valkeyctl.dataplane.cluster.capacity import LIMIT, POLICY, crowded, fits_anyway, refusal, warning
from valkeyctl.dataplane.cluster.migrate import giving, weigh
from valkeyctl.dataplane.cluster.plan import Plan, Steps
from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import MAX_SHARDS, Spec
from valkeyctl.dataplane.plan import Blocked, together
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.dataplane.steps import Action, MigrateSlots, MoveKeys, Wait
from valkeyctl.dataplane.view import View

PATIENCE_S = 20.0
"""How long to wait for the servers to get the desired `maxmemory`. Agents apply it within a second or two."""
ANSWER_S = 4.0
"""The timeout for counting keys. The slots of a server that does not reply count as empty."""


@dataclass
class CapacityCheck:
    """The state of the capacity check during one `pulumi up`.

    Attributes:
        settings: The desired settings that are applied to running servers.
        warn: Receives a warning if keys will be evicted or shards will be full.
        keys: The key count of each slot to migrate, or None until it has been queried.
    """

    dialer: Dialer
    settings: Mapping[str, str]
    warn: Callable[[str], None]
    keys: Mapping[int, int] | None = None
    _until: float | None = None
    _passed: bool = False

    def survey(self, spec: Spec, view: View) -> bool:
        """Return whether the slots exceed the servers' current memory limits, so that migration must wait. Read-only.

        Raises `errors.Blocked` if they do not fit with the desired settings either, before anything has been changed.
        """
        k = ClusterState(spec, view)
        if fits_anyway(k, self.settings) and fits_anyway(k, {}):
            return False
        keys = self._count_keys(k, view)
        blocked = refusal(crowded(k, keys, self.settings))
        if blocked is not None:
            raise errors.Blocked(blocked.reason, remedy=blocked.remedy, view=view)
        return bool(crowded(k, keys, {}))

    def judge(self, spec: Spec, view: View, what: Plan) -> Plan:
        """Return the plan, without new slot migrations if memory settings are pending or the slots do not fit.

        Read-only. Counts the keys on the source nodes once.
        """
        if (
            self._passed
            or not isinstance(what, Steps)
            or all(_without_new_slots(step) == step for step in what.actions)
        ):
            return what
        k, now = ClusterState(spec, view), time.monotonic()
        self._until = self._until or now + PATIENCE_S
        keys = self._count_keys(k, view)
        crowded_shards, pending = crowded(k, keys, {}), self._pending_setting(k)
        # If the slots fit with both the live and the desired settings, do not wait: those may need new Pods.
        if pending is not None and now < self._until and (crowded_shards or crowded(k, keys, self.settings)):
            return _without_moves(what, pending)
        blocked = refusal(crowded_shards)
        if blocked is not None:
            return _without_moves(what, blocked)
        if crowded_shards:
            self.warn(warning(crowded_shards))
        self._passed = True
        return what

    def _count_keys(self, k: ClusterState, view: View) -> Mapping[int, int]:
        """Return the key count of each slot to migrate. The servers are queried only once."""
        if self.keys is None:
            with ConnectionPool(self.dialer, timeout_s=ANSWER_S, max_parallel=MAX_SHARDS) as links:
                self.keys = weigh(links, giving(k), view.endpoints).keys
        return self.keys

    def _pending_setting(self, k: ClusterState) -> Wait | None:
        """Return a wait for the first primary whose memory settings differ from the desired ones, or None."""
        for shard in decide_shards(k):
            memory = shard.primary.memory if shard.primary is not None and shard.index < k.spec.shards else None
            live = {LIMIT: str(memory.limit), POLICY: memory.policy} if memory is not None else {}
            for name, value in live.items():
                if shard.primary is not None and self.settings.get(name, value) != value:
                    return Wait(shard.primary.member, f"it has the declared {name}, before slots move")
        return None


def _without_new_slots(step: Action) -> Action | None:
    """Return the step without the slots whose migration has not started, or None if nothing remains."""
    if isinstance(step, MigrateSlots):
        return None
    if isinstance(step, MoveKeys) and step.slots != step.begun:
        return replace(step, slots=step.begun) if step.begun else None
    return step


def _without_moves(what: Steps, why: Wait | Blocked) -> Plan:
    actions = tuple(remainder for step in what.actions if (remainder := _without_new_slots(step)) is not None)
    if isinstance(why, Wait):
        return replace(what, steps=(*actions, *what.waits, why))
    blocked = together([why, *([what.blocked] if what.blocked else [])])
    return replace(what, steps=(*actions, *what.waits), blocked=blocked) if actions or what.waits else blocked
