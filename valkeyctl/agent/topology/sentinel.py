"""The agent of the `failover` topology (ADR 0016)."""

# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from valkeyctl.agent.config.acl import SentinelUserSync
from valkeyctl.agent.failover.sentinel.mode import SentinelMode, SentinelModeDeps
from valkeyctl.agent.metrics.promotions import HELLO_OVERDUE_S, link_silence_s
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.shutdown.sentinel import SentinelShutdown
from valkeyctl.agent.shutdown.teardown import QUERY_S
from valkeyctl.agent.threads import Threads
from valkeyctl.agent.topology.replication import ReplicationTopology
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.kube.records.desired_state import read_desired_state

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.replication import FailoverHooks
    from valkeyctl.agent.reconcile.sentinels import SentinelReconciler


class SentinelTopology(ReplicationTopology[SentinelMode]):
    """A replication group whose primary is elected by Sentinels."""

    def start(self, threads: Threads) -> None:
        """Also start the thread that maintains the Sentinels' ACL user."""
        super().start(threads)
        local = self.local
        user_sync = SentinelUserSync(local.environment, local.connect, self._mode.finish_rotation, local.log)
        threads.start_loop("sentinel-user", 30.0, user_sync.run)

    def _create_mode(self) -> SentinelMode:
        local, desired = self.local, self._group.desired
        through_sentinels = SentinelShutdown(
            local.monitor,
            desired.member_at,
            local.log,
            reconcile=self._switch_over_through_sentinels,
            reported_primary=lambda: desired.member_at(mode.query().certain_host),
        )

        def switch_over(deadline: float) -> str:
            """Bypass Sentinels that no longer monitor the group, so that a teardown does not register it again."""
            return (through_sentinels if mode.is_authoritative else self._switchover).to_best_replica(deadline)

        parts = SentinelModeDeps(
            local.environment, local.monitor, self._status, self.peers, desired, local.log, local.connect
        )
        mode = SentinelMode(parts, switch_over)
        return mode

    def _switch_over_through_sentinels(self, target: Member, timeout_s: float, check: Callable[[], None]) -> None:
        env, desired = self.local.environment, self._group.desired
        if desired.current is None:
            # The mount lags by a minute after a first `pulumi up`.
            desired.store(read_desired_state(self.local.api().with_timeout(QUERY_S), env.namespace, env.instance))
        state = desired.current
        if state is not None:
            self._reconciler.reconcile(
                state,
                self._group.endpoints,
                wanted=target,
                deadline_s=timeout_s,
                operation=_Switchover(check),
            )

    @cached_property
    def _reconciler(self) -> SentinelReconciler:
        from valkeyctl.agent.reconcile.sentinels import SentinelReconciler

        return SentinelReconciler(self.local.environment, self.local.password, lambda: self._mode.primary)

    def _failover_hooks(self) -> FailoverHooks:
        from valkeyctl.agent.reconcile.replication import FailoverHooks

        return FailoverHooks(
            primary=lambda: self._mode.primary,
            refresh_primary=self._refresh_primary,
            selects_primary=lambda: self._mode.is_authoritative,
            changes_roles=False,
            unfenced=False,
            required_offsets=self._required_offsets,
            sentinels=self._reconciler,
        )

    def _mode_problems(self) -> Sequence[str]:
        return self._mode.problems

    def _refresh_primary(self) -> Member | None:
        return None if self._mode.query().failing_over else self._mode.primary

    def _primary_silence_s(self, state: ServerState) -> float:
        return link_silence_s(state, overdue_s=HELLO_OVERDUE_S)


@dataclass
class _Switchover(Operation):
    interrupt_when_done: Callable[[], None]

    def check_interrupted(self) -> None:
        self.interrupt_when_done()
