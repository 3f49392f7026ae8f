"""The planner for the time in which a roll moves roles."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace

from valkeyctl.dataplane import Done, Plan, Spec, Steps, View
from valkeyctl.dataplane.loop import SETTLE_S
from valkeyctl.dataplane.plan import plan
from valkeyctl.dataplane.plan_roles import plan_roles


@dataclass
class MovingRoles:
    """Plans roles alone, for one converge. Done also where these only wait while something else is to be put right.

    So the roll gets its turn back, has that healed, and decides anew who is to take over: a Pod that came back empty
    meanwhile is waited for in vain as long as nobody attaches it. Not at once: each handover passes through states in
    which there is nothing to do for a moment, and the next role is to move right after it.
    """

    _stuck_since: float | None = None

    def __call__(self, spec: Spec, view: View) -> Plan:
        """See `plan_roles`."""
        what = plan_roles(spec, view)
        if not _only_waits(what) or isinstance(plan(replace(spec, primaries={}, slots_stay=True), view), Done):
            self._stuck_since = None
            return what
        now = time.monotonic()
        self._stuck_since = self._stuck_since or now
        return Done() if now - self._stuck_since >= SETTLE_S else what


def _only_waits(what: Plan) -> bool:
    return isinstance(what, Steps) and not what.actions
