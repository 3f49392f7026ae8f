"""The dynamic resource that takes a backup before an instance's Valkey version changes."""

from __future__ import annotations

from contextlib import suppress

from pulumi import dynamic

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, changed, instance_ref_of, is_unknown
from valkeyctl.operations.inputs.session import API_RETRY_S, client_of
from valkeyctl.operations.steps.backup.upgrade import (
    PendingUpgrade,
    UpgradeTarget,
    back_up_before,
    pending_upgrade,
    require_backup_possible,
)
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.preflight import InstanceResource
from valkeyctl.providers.run import Request

_UPDATE_KEYS = ("namespace", "instance", "image", *CONNECTION_KEYS)


class UpgradeBackupProvider(Provider):
    """The provider of UpgradeBackup. Pulumi pickles it by reference, so its import path must not change."""

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Log the planned backup, or refuse the upgrade if the rest of the update rules out a backup.

        `diff` cannot log it, because it is skipped when the same update adds `backup` and changes the version.
        """
        if upgrade := _planned_upgrade(news):
            require_backup_possible(
                instance_ref_of(news),
                upgrade,
                shards=int(news.get("shards") or 1),
                replicas=int(news["replicas"]),
                paused=bool(news.get("paused")),
            )
            request.engine.log_planned(f"take a backup before any Pod changes to {upgrade.target}")
        return news

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if the image changed, or an earlier update stopped before the upgrade began."""
        return dynamic.DiffResult(changes=bool(changed(olds, news, _UPDATE_KEYS) or _planned_upgrade(news)))

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Take a backup if an upgrade is about to begin. Resumable. Raises like `back_up_before`."""
        api = client_of(news, retry_s=API_RETRY_S)
        ref = instance_ref_of(news)
        timeout_s = float(news["timeout_s"])
        if upgrade := _pending_upgrade(api, news):
            back_up_before(upgrade, api, ref, request.engine, stall_timeout_s=timeout_s)
        return news


def _pending_upgrade(api: Api, props: Props) -> PendingUpgrade | None:
    target = UpgradeTarget(str(props["image"]), str(props.get("version") or ""))
    return pending_upgrade(api, instance_ref_of(props), target)


def _planned_upgrade(props: Props) -> PendingUpgrade | None:
    """Return the pending upgrade, or None if there is none or a preview cannot determine it."""
    if not is_unknown(props):
        with suppress(KubeError):  # Preflight reports an unreachable API server, so that the error appears only once.
            return _pending_upgrade(client_of(props), props)
    return None


class UpgradeBackup(InstanceResource, module="valkey", name="UpgradeBackup"):
    """The backup before a change of version. It depends on the backup CronJob, and the workloads depend on it.

    The backup thus uses the settings of the same update, and no Pod can start with the new image before it is complete.
    Deleting the resource deletes no backup.

    The input `image` is the desired server image. If its tag has no `version`, every change of it counts as a change of
    version. The backup may make no progress for `timeout_s` seconds.
    """

    provider_class = UpgradeBackupProvider
    shared_keys = ("version", "shards", "replicas", "paused", "timeout_s")
