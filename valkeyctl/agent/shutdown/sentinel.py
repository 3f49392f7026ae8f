"""The shutdown of a primary that Sentinels monitor."""

from __future__ import annotations

import time
from collections.abc import Callable

from valkeyctl.agent.log import Log
from valkeyctl.agent.server.monitor import ServerPoller
from valkeyctl.agent.shutdown.switchover import ShutdownSwitchover
from valkeyctl.agent.shutdown.teardown import SOURCE
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Member


class SentinelShutdown(ShutdownSwitchover):
    """A switchover through the Sentinels, with the same planner that `pulumi up` uses."""

    _MIN_ATTEMPT_S = 1.0

    def __init__(
        self,
        monitor: ServerPoller,
        member_at: Callable[[str], Member | None],
        log: Log,
        *,
        reconcile: Callable[[Member, float, Callable[[], None]], None],
        reported_primary: Callable[[], Member | None],
    ) -> None:
        """Create the switchover.

        Args:
            reconcile: Reconciles the Sentinels with a member as the desired primary, within a timeout in seconds. It
                calls its third argument between steps, which raises ReconcileInterruptedError to end it.
            reported_primary: Queries the Sentinels for the primary.
        """
        super().__init__(monitor, log, member_at)
        self._reconcile = reconcile
        self._reported_primary = reported_primary

    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        member = self._member_at(replica.at.host)
        if member is None:
            return
        try:
            self._reconcile(member, deadline - time.monotonic(), lambda: self._interrupt_when_done(member))
        except ReconcileInterruptedError:
            pass
        except (ValkeyctlError, OSError) as error:
            self._log.warning(SOURCE, f"switchover to {member} through the Sentinels failed: {_problem(error)}")

    def _interrupt_when_done(self, target: Member) -> None:
        state = self._monitor.refresh(0.2)
        if not state.serving or (state.is_replica and self._reported_primary() == target):
            raise ReconcileInterruptedError("the switchover is complete")


def _problem(error: Exception) -> str:
    return error.problem if isinstance(error, ValkeyctlError) else str(error)
