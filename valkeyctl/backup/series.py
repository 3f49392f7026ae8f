"""The identity of backups. A *series* is the backups of one instance, across renames and recoveries (ADR 26). Pure.

Retention and `latest` work within one series. Its ID is stored only in the manifests, so it outlives the namespace and
Pulumi's state.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import astuple, dataclass, replace
from hashlib import sha256
from itertools import takewhile
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from valkeyctl.backup.manifest import Manifest
    from valkeyctl.kube.records.status import InstanceStatus


@dataclass(frozen=True)
class Creator:
    """An instance that takes backups. An attribute is "" if it is unknown.

    Attributes:
        owner: The owner annotation, `<organization>/<project>/<stack>/<instance>`.
        kubernetes_cluster: See `InstanceStatus.kubernetes_cluster`.
        last_backup: The name of the last backup that the instance took.
    """

    namespace: str
    instance: str
    owner: str = ""
    kubernetes_cluster: str = ""
    last_backup: str = ""

    @classmethod
    def from_status(cls, namespace: str, instance: str, owner: str, status: InstanceStatus | None) -> Creator:
        """Return the instance with the facts that its status records."""
        if status is None:
            return cls(namespace, instance, owner)
        last = status.last_backup.name if status.last_backup else ""
        return cls(namespace, instance, owner, status.kubernetes_cluster, last)

    def series_in(self, backups: Sequence[Manifest]) -> str:
        """Return the ID of the series that the instance continues, or a new ID. `backups` are ordered oldest first.

        Only the newest backup of a series counts, so an instance leaves a series that a successor has continued.
        """
        newest = {backup.series: backup for backup in backups}
        for backup in reversed(backups):
            if backup is newest[backup.series] and self._continues(backup):
                return backup.series
        # Not random, so that two first backups that run at the same time start the same series.
        return sha256("\n".join((*astuple(self), *(one.name for one in backups))).encode()).hexdigest()[:8]

    def own_backups(self, backups: Sequence[Manifest]) -> list[Manifest]:
        """Return the backups among which `latest` chooses: those of the instance's series.

        Before its first backup, the instance also gets every series in which its stack has a newer one. Only a person
        can distinguish a rehearsal from a recovery there.
        """
        own = self.series_in(backups)
        series = {own} & {backup.series for backup in backups}
        if not (series and self.last_backup):
            newer = takewhile(lambda backup: backup.series != own, reversed(backups))
            series |= {backup.series for backup in newer if self.owner and backup.owner == self.owner}
        return [backup for backup in backups if backup.series in series]

    def _continues(self, backup: Manifest) -> bool:
        """Return whether `backup` was taken by this instance, or by one that cannot exist any more."""
        if (backup.namespace, backup.instance) != (self.namespace, self.instance):
            return False
        # One Kubernetes cluster cannot run two instances with these names. In another one, even the stack's name can
        # be that of a running original.
        return backup.name == self.last_backup or (
            backup.kubernetes_cluster == self.kubernetes_cluster
            and bool(self.kubernetes_cluster or backup.owner == self.owner)
        )


def with_adoptions(backups: Sequence[Manifest]) -> list[Manifest]:
    """Return `backups`, which are ordered oldest first, with each adopted series replaced by its last adopter."""
    adopters = {adopted: backup.series for backup in backups for adopted in backup.adopted_series}
    return [replace(backup, series=adopters.get(backup.series, backup.series)) for backup in backups]
