"""The agent of the `replica` topology without automatic failover."""

# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from valkeyctl.agent.failover.manual import ManualMode
from valkeyctl.agent.topology.replication import ReplicationTopology
from valkeyctl.dataplane.model import Member

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.replication import FailoverHooks


class ManualTopology(ReplicationTopology[ManualMode]):
    """A replication group whose primary is chosen by `pulumi up` or by the reconcile loop."""

    def _create_mode(self) -> ManualMode:
        group = self._group
        return ManualMode(
            lambda: group.desired.current, lambda: group.last_upstream is not None, self._switchover.to_best_replica
        )

    def _failover_hooks(self) -> FailoverHooks:
        from valkeyctl.agent.reconcile.replication import FailoverHooks

        return FailoverHooks(
            primary=lambda: self._mode.primary,
            refresh_primary=self._refresh_primary,
            selects_primary=lambda: False,
            changes_roles=False,
            unfenced=True,
            required_offsets=self._required_offsets,
            sentinels=None,
        )

    def _possible_primaries(self) -> Sequence[Member | None]:
        """Return the upstream of a replica. Nothing records the successor of a primary, so it may be any member."""
        upstream = self._group.last_upstream
        return self._group.desired.others if upstream is None else [upstream]
