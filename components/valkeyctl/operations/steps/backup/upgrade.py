"""The backup Jobs of `pulumi up`: the test of a destination, and the backup before the Valkey version changes.

The workloads and Pods decide whether a backup is due, not Pulumi's state. An update that resumes or reverts an upgrade
therefore takes no second backup, and one that was killed before the upgrade began still takes the first.
"""

import time
from dataclasses import dataclass
from hashlib import sha256

from valkeyctl.backup.names import BackupKind
from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.model import member_of_host
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import SERVER_CONTAINER, VERSION_LABEL, backup_name
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.workloads import name_of, replicas_of, shard_of, template_of
from valkeyctl.kube.records.desired_state import read_desired_state
from valkeyctl.kube.records.lockout import LockoutState, read_lockout
from valkeyctl.kube.records.status import InstanceStatus, read_status
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.inputs.session import API_RETRY_S, kube_client
from valkeyctl.operations.steps.backup.commands import Backups, create_arguments, describe_created, require_template
from valkeyctl.operations.steps.backup.diagnosis import JobError
from valkeyctl.operations.steps.backup.runner import run_job
from valkeyctl.operations.steps.pods.jobs import job_from
from valkeyctl.operations.steps.progress import format_duration

#: On the Job: a hash of the target image and of the Pods that were backed up.
UPGRADE_ANNOTATION = "valkeyctl/upgrade"
_OPT_OUT = "set `backup.beforeUpgrade: false` to change the version without a backup"


@dataclass(frozen=True)
class UpgradeTarget:
    """The desired server image. `version` is the version in its tag, or "" if it has none."""

    image: str
    version: str = ""

    def __str__(self) -> str:
        return f"Valkey {self.version}" if self.version else f"image {self.image}"

    def is_run_by(self, pod: Object) -> bool:
        """Return whether a Pod or Pod template has this image, or the same version from another image."""
        containers = (pod.get("spec") or {}).get("containers") or []
        image = next((one.get("image") for one in containers if one.get("name") == SERVER_CONTAINER), None)
        version = ((pod.get("metadata") or {}).get("labels") or {}).get(VERSION_LABEL)
        return image == self.image or (bool(self.version) and version == self.version)


@dataclass(frozen=True)
class PendingUpgrade:
    """A change of version that has not begun.

    Attributes:
        running_shards: The shards whose workloads request Pods. A paused instance has none.
        primary_ordinal: The highest ordinal of a primary's Pod, according to the status.
        digest: Identifies this attempt. It changes when a Pod is replaced, as it is by a reverted upgrade.
    """

    target: UpgradeTarget
    running_shards: frozenset[int]
    primary_ordinal: int
    digest: str


def pending_upgrade(api: Api, ref: InstanceRef, target: UpgradeTarget) -> PendingUpgrade | None:
    """Return the upgrade that is about to begin, or None if no backup is due. Read-only. Raises KubeError."""
    discovery = MemberDiscovery(api, ref.namespace, ref.instance)
    workloads = discovery.workloads()
    if not workloads or any(target.is_run_by(template_of(workload)) for workload in workloads):
        return None
    pods = discovery.pods()
    status = read_status(api, ref.namespace, ref.instance) or InstanceStatus("")
    if any(map(target.is_run_by, pods)) or not _has_been_ready(api, ref, status):
        return None
    # Pods can write the record of a bootstrap, but not the lockout.
    is_locked = read_lockout(api, ref.namespace, ref.instance) in (LockoutState.ACTIVE, LockoutState.DISCARDABLE)
    bootstrap = status.incomplete_bootstrap
    is_partial = bootstrap is not None and (not bootstrap.is_preparing or not status.finished)
    if is_locked and is_partial:
        return None  # The data is only a partial copy, and its origin may need the newer version.
    identity = " ".join((target.image, *sorted(pod["metadata"]["uid"] for pod in pods)))
    running = frozenset(shard_of(name_of(one), ref.instance) or 0 for one in workloads if replicas_of(one))
    primaries = (member_of_host(ref.instance, pod) for pod in status.primaries.values())
    ordinal = max((member.ordinal for member in primaries if member is not None), default=0)
    return PendingUpgrade(target, running, ordinal, sha256(identity.encode()).hexdigest()[:16])


def _has_been_ready(api: Api, ref: InstanceRef, status: InstanceStatus) -> bool:
    """Return whether the instance may have data. The desired state still records that after the status was deleted."""
    if status.formed:
        return True
    published = read_desired_state(api, ref.namespace, ref.instance)
    return published is not None and published.formed


def require_backup_possible(
    ref: InstanceRef, upgrade: PendingUpgrade, *, shards: int, replicas: int, paused: bool
) -> None:
    """Raise ChangeRefusedError if the Job could not reach all data, given the desired size and `paused`."""
    if paused or not upgrade.running_shards:
        cause = "the instance is paused, or this update pauses it"
    elif max(upgrade.running_shards) >= shards:
        cause = "this update also removes shards, and the backup Job may read only the Pods of the remaining ones"
    elif upgrade.primary_ordinal > replicas:
        cause = "this update also removes the Pod of a primary, and the backup Job may read only the remaining Pods"
    else:
        return
    raise ChangeRefusedError(
        f"cannot take a backup before the change to {upgrade.target}",
        where=ref.instance,
        cause=cause,
        remedy=f"Change the version in an update of its own while the instance runs, or {_OPT_OUT}.",
    )


def back_up_before(
    upgrade: PendingUpgrade, api: Api, ref: InstanceRef, engine: Engine, *, stall_timeout_s: float
) -> None:
    """Take a backup and log its name. Raises JobError, BackupNotConfiguredError or KubeError.

    The finished Job is kept for an hour, so an update that is killed during or just after the backup reuses it.
    """
    started_at = time.monotonic()
    template = require_template(api, ref.namespace, ref.instance, backup_name(ref.instance))
    args = create_arguments(template, f"--kind={BackupKind.BEFORE_UPGRADE}")
    job = job_from(template, f"{ref.instance}-upgrade-backup", args, annotations={UPGRADE_ANNOTATION: upgrade.digest})
    try:
        result = run_job(
            api,
            job,
            action=f"the backup before the change to {upgrade.target}",
            operation=engine,
            stall_timeout_s=stall_timeout_s,
            keep=True,
        )
    except JobError as error:
        error.where = ref.instance
        error.remedy = f"{error.remedy}\nNo Pod was replaced. Run `pulumi up` again, or {_OPT_OUT}.".lstrip()
        raise
    contents = describe_created(result)
    engine.info(f"created backup {result['name']}: {contents} ({format_duration(time.monotonic() - started_at)})")


def try_destination(ref: InstanceRef, engine: Engine) -> None:
    """Test the destination during `pulumi up`, and log the result. Raises like `Backups.check_destination`."""
    started_at = time.monotonic()
    backups = Backups(kube_client(ref, retry_s=API_RETRY_S), ref.namespace, ref.instance, engine)
    try:
        location = backups.check_destination()["location"]
    except ValkeyctlError as error:
        error.where = ref.instance
        error.remedy = f"{error.remedy}\nThen run `pulumi up` again. Until then, backups fail too.".lstrip()
        raise
    engine.info(f"tested the backup destination {location} ({format_duration(time.monotonic() - started_at)})")
