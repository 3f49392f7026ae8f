"""The capacity check that runs against the live cluster before the first slot is migrated."""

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

# Before the first slot of an `up` moves: does all of it fit?
#
# Asked once, and not again while slots move: half a change is worse than a full shard. What was begun goes on to its
# end.

PATIENCE_S = 20.0
"""How long servers have until they are told the declared `maxmemory`; agents do that within a second or two."""
ANSWER_S = 4.0
"""How long counting the keys may take; who doesn't tell them counts as empty."""


@dataclass
class CapacityCheck:
    """`settings` are the declared ones that servers are told while they run. `warn` is told of keys to be evicted.

    `keys`: how many each slot has that is to move; None as long as nobody has counted them.
    """

    dialer: Dialer
    settings: Mapping[str, str]
    warn: Callable[[str], None]
    keys: Mapping[int, int] | None = None
    _until: float | None = None
    _passed: bool = False

    def survey(self, spec: Spec, view: View) -> bool:
        """Whether slots have to wait for more memory than servers have now. Only reads.

        Errors: Blocked, where there won't be enough of it either. So it is said before anything is changed.
        """
        k = ClusterState(spec, view)
        if fits_anyway(k, self.settings) and fits_anyway(k, {}):
            return False
        keys = self._counted(k, view)
        blocked = refusal(crowded(k, keys, self.settings))
        if blocked is not None:
            raise errors.Blocked(blocked.reason, remedy=blocked.remedy, view=view)
        return bool(crowded(k, keys, {}))

    def judge(self, spec: Spec, view: View, what: Plan) -> Plan:
        """The plan, and without what begins to move slots as long as the memory isn't there, or where it won't be.

        Only reads; a round trip to those who give slots, once.
        """
        if self._passed or not isinstance(what, Steps) or all(_rest(step) == step for step in what.actions):
            return what
        k, now = ClusterState(spec, view), time.monotonic()
        self._until = self._until or now + PATIENCE_S
        keys = self._counted(k, view)
        found, late = crowded(k, keys, {}), self._late(k)
        # Where all fits either way, nobody waits for memory that comes with the next Pods.
        if late is not None and now < self._until and (found or crowded(k, keys, self.settings)):
            return _without_moves(what, late)
        blocked = refusal(found)
        if blocked is not None:
            return _without_moves(what, blocked)
        if found:
            self.warn(warning(found))
        self._passed = True
        return what

    def _counted(self, k: ClusterState, view: View) -> Mapping[int, int]:
        """How many keys each slot has that is to move; the servers are asked once."""
        if self.keys is None:
            with ConnectionPool(self.dialer, timeout_s=ANSWER_S, max_parallel=MAX_SHARDS) as links:
                self.keys = weigh(links, giving(k), view.endpoints).keys
        return self.keys

    def _late(self, k: ClusterState) -> Wait | None:
        """Whose memory isn't as declared yet."""
        for shard in decide_shards(k):
            memory = shard.primary.memory if shard.primary is not None and shard.index < k.spec.shards else None
            told = {LIMIT: str(memory.limit), POLICY: memory.policy} if memory is not None else {}
            for name, value in told.items():
                if shard.primary is not None and self.settings.get(name, value) != value:
                    return Wait(shard.primary.member, f"it has the declared {name}, before slots move")
        return None


def _rest(step: Action) -> Action | None:
    """What is left of a step when no slot begins to move; None where that is nothing."""
    if isinstance(step, MigrateSlots):
        return None
    if isinstance(step, MoveKeys) and step.slots != step.begun:
        return replace(step, slots=step.begun) if step.begun else None
    return step


def _without_moves(what: Steps, why: Wait | Blocked) -> Plan:
    actions = tuple(rest for step in what.actions if (rest := _rest(step)) is not None)
    if isinstance(why, Wait):
        return replace(what, steps=(*actions, *what.waits, why))
    blocked = together([why, *([what.blocked] if what.blocked else [])])
    return replace(what, steps=(*actions, *what.waits), blocked=blocked) if actions or what.waits else blocked
