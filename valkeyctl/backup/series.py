"""The identity of backups. A *series* is the backups of one instance, across renames and recoveries (ADR 26). Pure.

Retention and `latest` work within one series. Its ID is stored only in the manifests, so it outlives the namespace and
Pulumi's state.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import astuple, dataclass
from hashlib import sha256
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from valkeyctl.backup.manifest import Manifest
    from valkeyctl.kube.records.status import InstanceStatus


@dataclass(frozen=True)
class Creator:
    """An instance that takes backups. An attribute is "" if it is unknown.

    Attributes:
        owner: The owner annotation, `<organization>/<project>/<stack>/<instance>`.
        kubernetes_cluster: The UID of the namespace `kube-system`.
        last_backup: The name of the last backup that the instance took.
        restored_backup: The name of the backup with which the instance was filled.
    """

    namespace: str
    instance: str
    owner: str = ""
    kubernetes_cluster: str = ""
    last_backup: str = ""
    restored_backup: str = ""

    @classmethod
    def from_status(cls, namespace: str, instance: str, owner: str, status: InstanceStatus | None) -> Creator:
        """Return the instance with the facts that its status records."""
        if status is None:
            return cls(namespace, instance, owner)
        last = status.last_backup.name if status.last_backup else ""
        restored = status.bootstrap.backup if status.bootstrap else ""
        return cls(namespace, instance, owner, status.kubernetes_cluster, last, restored)

    def series_in(self, backups: Sequence[Manifest]) -> str:
        """Return the ID of the series that the instance continues, or a new ID. `backups` are ordered oldest first.

        Only the newest backup of a series counts, so an instance leaves a series that a successor has continued.
        """
        newest = {backup.series: backup for backup in backups}
        restored = {backup.series for backup in backups if backup.name == self.restored_backup}
        for backup in reversed(backups):
            if backup is newest[backup.series] and self._continues(backup, is_restored=backup.series in restored):
                return backup.series
        # Not random, so that two first backups that run at the same time start the same series.
        return sha256("\n".join((*astuple(self), *sorted(newest))).encode()).hexdigest()[:8]

    def own_backups(self, backups: Sequence[Manifest]) -> list[Manifest]:
        """Return the instance's series or, if it has none yet, every series in which its stack has a backup."""
        series = {self.series_in(backups)} & {backup.series for backup in backups}
        series = series or {backup.series for backup in backups if self.owner and backup.owner == self.owner}
        return [backup for backup in backups if backup.series in series]

    def _continues(self, backup: Manifest, *, is_restored: bool) -> bool:
        """Return whether `backup` was taken by this instance, or by one that it has replaced."""
        if (backup.namespace, backup.instance) != (self.namespace, self.instance):
            return False
        if backup.name == self.last_backup:
            return True
        if not (backup.kubernetes_cluster and self.kubernetes_cluster):
            return backup.owner == self.owner
        # One Kubernetes cluster cannot run two instances with these names. In another one, only the name of the stack
        # distinguishes a recovery from a clone.
        is_recovery = is_restored and not self.last_backup and backup.owner == self.owner
        return is_recovery or backup.kubernetes_cluster == self.kubernetes_cluster
