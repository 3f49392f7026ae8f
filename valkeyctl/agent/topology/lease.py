"""The agent of the `replica` topology with automatic failover (ADR 0015)."""

# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from valkeyctl.agent import http
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.lease.mode import LeaseFailover
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.topology.replication import ReplicationTopology

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.replication import FailoverHooks


class LeaseTopology(ReplicationTopology[LeaseFailover]):
    """A replication group whose primary is the holder of a Lease."""

    def __init__(self, environment: Environment, log: Log, duration_s: int) -> None:
        self._duration_s = duration_s
        super().__init__(environment, log)
        self.local.monitor.listeners.append(self._mode.on_poll)

    def routes(self) -> Mapping[str, http.Route]:
        """Add the routes of Lease failover."""
        return {**super().routes(), **self._mode.paths}

    def _create_mode(self) -> LeaseFailover:
        return LeaseFailover(self.local, self._status, self._group, self._duration_s)

    def _failover_hooks(self) -> FailoverHooks:
        from valkeyctl.agent.reconcile.replication import FailoverHooks

        return FailoverHooks(
            primary=lambda: self._mode.primary,
            refresh_primary=self._refresh_primary,
            selects_primary=lambda: True,
            changes_roles=True,
            unfenced=False,
            required_offsets=self._required_offsets,
            sentinels=None,
        )

    def _primary_silence_s(self, state: ServerState) -> float:
        del state
        return self._mode.renewal_overdue_s
