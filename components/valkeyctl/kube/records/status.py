"""The status ConfigMap: phase, conditions, a copy of the desired state, and the applied steps. It has no secrets.

It survives a failed `pulumi up`. `valkeyctl status` reads from it what to expect, and the shard guards read whether
the whole instance is being destroyed. Only `pulumi up` and the agents write it. The Jobs have a ConfigMap of their own,
from which readers take nothing but the records of backups and the progress of a requested bootstrap.
"""

import datetime
import json
import re
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.model import Member, member_of_host
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiNotFoundError
from valkeyctl.kube.api.objects import Object, owner_of, path_of, timestamp
from valkeyctl.kube.labels import (
    CLUSTER,
    ZONES_KEY,
    desired_state_name,
    instance_labels,
    job_status_name,
    primary_lease_name,
    slice_names,
    status_name,
)
from valkeyctl.kube.records.bootstrap import BootstrapRecord
from valkeyctl.kube.records.data_loss import LOSS_WARNING_S, LostWrites, ShardContents
from valkeyctl.kube.records.desired_state import (
    DesiredGroup,
    DesiredState,
    delete_desired_state,
    desired_state_path,
    published_formed,
    upsert_config_map,
)
from valkeyctl.kube.records.follow import FollowReport
from valkeyctl.kube.records.load_requirements import LoadRequirements
from valkeyctl.kube.records.serialization import JSON_KEY, decode, encode
from valkeyctl.kube.records.source import SourceRecord

_MAX_STEPS_KEPT = 100
#: Each shard has its own key, so that the agents do not overwrite each other.
_CONTENTS_KEY = re.compile(r"contents\.s([0-9]+)")
#: The name is from earlier releases. The entries of the history have keys of their own; see `history`.
_SHARD_AGES_KEY = "history"
#: The initial data of a status that is created while the instance has neither Pods nor volumes.
ORIGINAL_STATUS: Mapping[str, str] = {"original": "true"}
#: The keys that the Jobs report in their own ConfigMap.
_BACKUP_KEYS = ("lastBackup", "heldBackups", "lastVerification")


@dataclass(frozen=True)
class FailureDetails:
    """Details of `InstanceStatus.failure`, so that no reader has to parse that message.

    `by_agent` is true if an agent's reconcile failed, and false if `pulumi up` did. `pod_problems` are the lines about
    Pods that the message includes, and `summary` is the message without them.
    """

    by_agent: bool = field(default=False, metadata={JSON_KEY: "byAgent"})
    pod_problems: tuple[str, ...] = field(default=(), metadata={JSON_KEY: "podProblems"})
    summary: str = ""


@dataclass(frozen=True)
class ShardAges:
    """When each shard first had a primary, in RFC 3339 format. A shard cannot have had data before that."""

    since: Mapping[str, str] = field(default_factory=dict[str, str])

    def after(self, primaries: Mapping[str, str], observed_at: str, *, is_ready: bool) -> ShardAges:
        """Return the record after an observation of `primaries`. A Ready instance has no other shards."""
        since = {shard: self.since.get(shard, observed_at) for shard, pod in primaries.items() if pod}
        return ShardAges(since if is_ready else {**self.since, **since})


@dataclass(frozen=True)
class BackupEvent:
    """The name of a backup, and the time of an event that concerns it, in RFC 3339 format."""

    name: str
    time: str

    def __post_init__(self) -> None:
        if datetime.datetime.fromisoformat(self.time).tzinfo is None:
            raise ValueError("the time has no UTC offset")

    @property
    def timestamp(self) -> float:
        """`time` in seconds since the Unix epoch."""
        return datetime.datetime.fromisoformat(self.time).timestamp()


@dataclass(frozen=True)
class LastBackup(BackupEvent):
    """The latest complete backup. It has every write before `time`, and is far smaller than those in `shrunk_from`."""

    keys: int = 0
    size_bytes: int = field(default=0, metadata={JSON_KEY: "sizeBytes"})
    shrunk_from: tuple[str, ...] = field(default=(), metadata={JSON_KEY: "shrunkFrom"})
    shards: int = 1


@dataclass(frozen=True)
class StartedSwitchover:
    """The token of a requested switchover, and the member that was the primary before the first attempt."""

    token: str
    primary: Member


@dataclass(frozen=True)
class ConsentRecord:
    """The highest serial number of `allowDataLoss` with which an update has begun, and the highest that is used up."""

    begun: int = 0
    used: int = 0


@dataclass(frozen=True)
class InstanceStatus:
    """The last observed state of an instance.

    Attributes:
        layout: The slot ranges of each shard.
        primaries: The primary's Pod of each shard.
        applied_steps: Descriptions of the applied steps.
        failure: The error of the last reconcile, or "" if it succeeded.
        failed_process: The process whose reconcile failed, in the format of `observer`.
        formed: The instance has been Ready before.
        finished: A `pulumi up` has succeeded, so Pulumi's state includes the topology. An instance can be formed
            without this, if agents completed the work of a killed `pulumi up`.
        destroying: The whole instance is being deleted.
        switchover_id: The token of the last user-requested switchover that `pulumi up` performed.
        empty: The replication group had no keys when last checked, so empty volumes do not indicate data loss.
        shards: The cluster's shard count after the last successful `pulumi up`, or 0 if unknown.
        desired: The desired state that was last applied, without `formed`. Agents can write it, so it is untrusted.
        observer: The process that made the observation: "up of acme/valkey/prod" or "agent sessions-s0-0".
        shard_ages: The stored ages of the shards. A write reads them again only if `primaries` would change them.
        bootstrap: The progress of the bootstrap, or None if there was none. See `write_bootstrap`.
        follow: What the Job that follows a source has reported last. Only `write_follow` writes it.
        last_backup: The latest complete backup. Only `write_last_backup` writes it.
        original: The status is older than all Pods and volumes of the instance. What it does not record has not
            happened to them, whatever Pulumi's state says. See `ORIGINAL_STATUS`.
        zones: The zones of the Kubernetes nodes, which agents may not read, by node name and also by node address. Only
            `write_zones` writes them.
        kubernetes_cluster: The ID from `record_kubernetes_cluster`, or else the UID of the status ConfigMap. No other
            Kubernetes cluster has the same value.
        held_backups: The backups that preceded a drop in size. Only `write_held_backups` writes them.
        empty_restart: When a shard last restarted without data, and the last backup before that or "". Only
            `write_empty_restart` writes it.
        contents: The last primary of each shard, and whether it had keys. Only `write_contents` writes them.
        started_switchover: The last requested switchover that began. Only `write_started_switchover` writes it.
        lost_writes: The last known loss of acknowledged writes. Only `write_lost_writes` writes it.
        last_verification: The last proof that the newest backup loads. Only `write_last_verification` writes it.
        source: The position of the data in the stream of the source. Only `write_source` writes it.
        load_requirements: What a server needs to load the data. Only `write_load_requirements` writes it.
        used_switchovers: The earlier values of `switchover_id` (`tokens.py`). Only `write_used_switchovers` writes it.
        consent: The codes of `allowDataLoss` that updates have had. Only `write_consent` writes it.
    """

    phase: str
    conditions: Sequence[Condition] = ()
    layout: Mapping[str, str] = field(default_factory=dict[str, str])
    primaries: Mapping[str, str] = field(default_factory=dict[str, str])
    server_version: str = ""
    applied_steps: Sequence[str] = ()
    failure: str = ""
    failed_process: str = ""
    failure_details: FailureDetails = FailureDetails()
    formed: bool = False
    finished: bool = False
    destroying: bool = False
    switchover_id: str = ""
    empty: bool = False
    shards: int = 0
    desired: DesiredState | None = None
    observed_at: str = ""
    observer: str = ""
    owner: str = ""
    shard_ages: ShardAges = field(default=ShardAges(), compare=False)
    last_backup: LastBackup | None = field(default=None, compare=False)
    held_backups: tuple[str, ...] = field(default=(), compare=False)
    last_verification: BackupEvent | None = field(default=None, compare=False)
    empty_restart: BackupEvent | None = field(default=None, compare=False)
    contents: Mapping[int, ShardContents] = field(default_factory=dict[int, ShardContents], compare=False)
    started_switchover: StartedSwitchover | None = field(default=None, compare=False)
    lost_writes: LostWrites | None = field(default=None, compare=False)
    bootstrap: BootstrapRecord | None = field(default=None, compare=False)
    follow: FollowReport | None = field(default=None, compare=False)
    original: bool = field(default=False, compare=False)
    kubernetes_cluster: str = field(default="", compare=False)
    zones: Mapping[str, str] = field(default_factory=dict[str, str], compare=False)
    source: SourceRecord | None = field(default=None, compare=False)
    load_requirements: LoadRequirements | None = field(default=None, compare=False)
    used_switchovers: str = field(default="", compare=False)
    consent: ConsentRecord = field(default=ConsentRecord(), compare=False)

    @property
    def promotion_token(self) -> str:
        """The token of a fenced instance whose standby has not been promoted yet, or ""."""
        return self.source.promotion_token if self.source else ""

    @property
    def incomplete_bootstrap(self) -> BootstrapRecord | None:
        """The bootstrap, if it is active."""
        return self.bootstrap if self.bootstrap and self.bootstrap.is_active else None

    @property
    def partial_bootstrap(self) -> BootstrapRecord | None:
        """The active bootstrap, unless it only waits for its cutover. Meanwhile, the instance is not Ready."""
        bootstrap = self.incomplete_bootstrap
        return None if bootstrap is None or bootstrap.is_following else bootstrap

    @property
    def following(self) -> FollowReport | None:
        """The state of the copy, if the active bootstrap follows its source."""
        bootstrap = self.incomplete_bootstrap
        return (self.follow or FollowReport()) if bootstrap and bootstrap.follows else None

    @property
    def shrunk_from(self) -> tuple[str, ...]:
        """The held backups that are far larger than the last backup."""
        return tuple(name for name in self.held_backups if self.last_backup and name in self.last_backup.shrunk_from)

    @property
    def lost_writes_warning(self) -> str:
        """The warning about `lost_writes`, or "". It ends after a day."""
        return self.lost_writes.warning if self.lost_writes and self.lost_writes.is_recent else ""

    @property
    def empty_restart_warning(self) -> str:
        """The warning about `empty_restart`, or "".

        It ends with the next backup, which detects a drop in size, or after a day if there is no backup to restore.
        """
        restart = self.empty_restart
        last = self.last_backup
        last_name = last.name if last else ""
        if restart is None or restart.name != last_name:
            return ""
        problem = f"DATA LOSS: a primary restarted empty at {restart.time}."
        if last is None:
            advice = "Its shard's earlier keys are gone; see docs/troubleshooting.md#all-members-restart."
            return f"{problem} {advice}" if time.time() - restart.timestamp < LOSS_WARNING_S else ""
        return (
            f"{problem} Backup {last.name} is the last one before that, and `valkeyctl backup list` shows all. To "
            "restore one, set `bootstrap.backup.name` and `bootstrap.inPlace`; see "
            "docs/how-to/restore.md#restore-in-place."
        )


def read_status(api: Api, namespace: str, instance: str) -> InstanceStatus | None:
    """Read the instance's status. Returns None if there is none, and raises KubeError if a request fails.

    `formed` and `finished` are also taken from the desired-state ConfigMap, which no Pod can write, and `destroying`
    counts only once that ConfigMap is gone. Safety decisions depend on them, such as whether a shard may be deleted.
    """
    jobs = None
    with suppress(ApiForbiddenError):  # When an upgrade is reverted, the Roles change before the Pods.
        jobs = api.find(_job_path(namespace, instance))  # First, because `write_bootstrap` clears it last.
    config_map = api.find(_path(namespace, instance))
    status = None if config_map is None else parse_status(config_map, jobs)
    if status is not None and status.formed and status.finished and not status.destroying:
        return status
    published = api.find(desired_state_path(namespace, instance)) or {}
    if not published_formed(published):
        return status
    status = status or InstanceStatus(phase="")
    return replace(status, formed=True, finished=status.finished or "finished" in published["data"], destroying=False)


def write_finished(api: Api, namespace: str, instance: str) -> None:
    """Copy `finished` to the desired-state ConfigMap, which a destroy deletes first. Idempotent. Raises KubeError."""
    api.merge(desired_state_path(namespace, instance), {"data": {"finished": "true"}})


def write_status(api: Api, namespace: str, instance: str, owner: str, status: InstanceStatus) -> None:
    """Write the whole status, removing the keys of unset fields. Idempotent. Raises KubeError if a request fails."""
    labels = instance_labels(instance, status.desired.architecture if status.desired else None)
    data = render_status(status) | _shard_ages(api, namespace, instance, status)
    upsert_config_map(api, namespace, status_name(instance), owner, labels=labels, data=data)


def ensure_status(
    api: Api,
    namespace: str,
    instance: str,
    owner: str,
    *,
    architecture: str = CLUSTER,
    initial: Mapping[str, str] | None = None,
) -> None:
    """Create the status ConfigMap if it does not exist, because agents may patch it but not create it. Idempotent.

    `initial` is the data of an earlier status, with which a newly created ConfigMap is initialized.
    """
    labels = instance_labels(instance, architecture)
    upsert_config_map(api, namespace, status_name(instance), owner, labels=labels, data={}, initial=initial)


def write_observed_status(api: Api, namespace: str, instance: str, status: InstanceStatus) -> None:
    """Write the status fields that an agent observes.

    Fields that an observation does not determine, such as `declared` and `destroying`, are left unchanged. `formed` can
    be set but is never cleared. Raises ApiNotFoundError if the status does not exist, or another KubeError.
    """
    data = {
        key: value
        for key, value in render_status(status).items()
        if key not in ("declared", "destroying", "empty", "finished", "handedOver", "shards")
    }
    if not status.formed:
        data.pop("formed")
    api.merge(_path(namespace, instance), {"data": data | _shard_ages(api, namespace, instance, status)})


def _shard_ages(api: Api, namespace: str, instance: str, status: InstanceStatus) -> dict[str, str]:
    """Return the ConfigMap data that adds the shards of `status` to the stored `ShardAges`. Raises KubeError."""
    if not status.formed or not status.primaries:
        return {}
    # Not `observed_at`: during an update, that is still the time of the previous conditions.
    now = timestamp()
    is_ready = status.phase == Phase.READY
    ages = status.shard_ages
    if not ages.since or ages.after(status.primaries, now, is_ready=is_ready) != ages:
        stored = api.find(_path(namespace, instance))
        ages = ShardAges() if stored is None else parse_status(stored).shard_ages
    return {_SHARD_AGES_KEY: _json(ages.after(status.primaries, now, is_ready=is_ready))}


def write_primaries(api: Api, namespace: str, instance: str, primaries: Mapping[str, str]) -> None:
    """Record the primary's Pod of each shard after a switchover. Idempotent. Raises like `write_empty`."""
    api.merge(_path(namespace, instance), {"data": {"primaries": _json(primaries)}})


def write_empty(api: Api, namespace: str, instance: str, *, empty: bool) -> None:
    """Record whether a replication group has no keys. Idempotent.

    Raises ApiNotFoundError if the status does not exist, or another KubeError.
    """
    api.merge(_path(namespace, instance), {"data": {"empty": "true" if empty else None}})


def write_last_backup(api: Api, namespace: str, instance: str, backup: LastBackup) -> None:
    """Record the latest complete backup, for `valkeyctl status` and the agents' metric. Idempotent.

    Raises ApiNotFoundError if the ConfigMap does not exist, or another KubeError.
    """
    api.merge(_job_path(namespace, instance), {"data": {"lastBackup": _json(backup)}})


def write_held_backups(api: Api, namespace: str, instance: str, names: Sequence[str]) -> None:
    """Record the backups that are held. Idempotent. Raises like `write_last_backup`."""
    api.merge(_job_path(namespace, instance), {"data": {"heldBackups": _json(names)}})


def write_last_verification(api: Api, namespace: str, instance: str, verification: BackupEvent) -> None:
    """Record that a backup was proven restorable. Idempotent. Raises like `write_last_backup`."""
    api.merge(_job_path(namespace, instance), {"data": {"lastVerification": _json(verification)}})


def write_zones(api: Api, namespace: str, instance: str, zones: Mapping[str, str]) -> None:
    """Record the zone of each Kubernetes node. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {ZONES_KEY: _json(zones)}})


def write_empty_restart(api: Api, namespace: str, instance: str, restart: BackupEvent | None) -> None:
    """Record that a shard restarted without data, or remove the record. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {"emptyRestart": None if restart is None else _json(restart)}})


def write_contents(api: Api, namespace: str, instance: str, contents: Mapping[int, ShardContents]) -> None:
    """Record the contents of these shards, and keep the others. Idempotent. Raises like `write_last_backup`."""
    data = {f"contents.s{shard}": _json(record) for shard, record in contents.items()}
    api.merge(_path(namespace, instance), {"data": data})


def write_started_switchover(api: Api, namespace: str, instance: str, started: StartedSwitchover) -> None:
    """Record a switchover before it begins. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {"startedSwitchover": _json(started)}})


def write_used_switchovers(api: Api, namespace: str, instance: str, tokens: str) -> None:
    """Record the tokens of the finished switchovers. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {"usedSwitchovers": tokens}})


def write_lost_writes(api: Api, namespace: str, instance: str, loss: LostWrites) -> None:
    """Record that acknowledged writes were lost. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {"lostWrites": _json(loss)}})


def write_bootstrap(api: Api, namespace: str, instance: str, record: BootstrapRecord | None) -> None:
    """Replace or remove the record of the bootstrap, including the progress that its Job has reported. Idempotent.

    Raises ApiNotFoundError if the status does not exist, or another KubeError.
    """
    api.merge(_path(namespace, instance), {"data": {"bootstrap": None if record is None else _json(record)}})
    with suppress(ApiNotFoundError):
        api.merge(_job_path(namespace, instance), {"data": {"bootstrap": None}})


def keep_bootstrap_progress(api: Api, namespace: str, instance: str) -> InstanceStatus | None:
    """Copy the record of partial data to the status, before Pulumi may delete the Jobs' ConfigMap.

    Returns the status. Raises KubeError.
    """
    if (status := read_status(api, namespace, instance)) and status.incomplete_bootstrap:
        write_bootstrap(api, namespace, instance, status.bootstrap)
    return status


def write_bootstrap_progress(api: Api, namespace: str, instance: str, record: BootstrapRecord) -> None:
    """Report the progress of the bootstrap Job. Idempotent. Raises like `write_last_backup`."""
    api.merge(_job_path(namespace, instance), {"data": {"bootstrap": _json(record)}})


def write_follow(api: Api, namespace: str, instance: str, report: FollowReport | None) -> None:
    """Replace or remove the report of the Job that follows a source. Idempotent. Raises like `write_last_backup`."""
    api.merge(_job_path(namespace, instance), {"data": {"follow": None if report is None else _json(report)}})


def write_source(api: Api, namespace: str, instance: str, record: SourceRecord | None) -> None:
    """Record the position in the source's stream, or remove the record. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {"source": None if record is None else _json(record)}})


def write_load_requirements(api: Api, namespace: str, instance: str, requirements: LoadRequirements) -> None:
    """Record the databases, modules and memory that the data may use. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {"loadRequirements": _json(requirements)}})


def write_consent(api: Api, namespace: str, instance: str, record: ConsentRecord) -> None:
    """Record the use of `allowDataLoss`. Idempotent. Raises like `write_last_backup`."""
    api.merge(_path(namespace, instance), {"data": {"consent": _json(record)}})


def read_kubernetes_cluster(api: Api) -> str:
    """Return the UID of `kube-system`, or "" if RBAC does not allow reading it. Raises KubeError.

    Kubernetes has no cluster ID. OpenTelemetry's `k8s.cluster.uid` uses the same substitute.
    """
    with suppress(ApiForbiddenError, ApiNotFoundError):
        return api.get(path_of("v1", "namespaces", None, "kube-system"))["metadata"]["uid"]
    return ""


def record_kubernetes_cluster(api: Api, namespace: str, instance: str) -> None:
    """Record the result of `read_kubernetes_cluster` for the Jobs. Idempotent. Raises KubeError."""
    if uid := read_kubernetes_cluster(api):
        with suppress(ApiNotFoundError):
            api.merge(_path(namespace, instance), {"data": {"kubernetesCluster": uid}})


def mark_destroying(api: Api, namespace: str, instance: str, owner: str) -> str:
    """Mark the instance as being deleted, so that its guards allow the deletion and its agents stop healing.

    Returns "" on success, or if the namespace does not exist. If the status has another owner, changes nothing and
    returns that owner.
    """
    config_map = api.find(_path(namespace, instance))
    if config_map is not None and (other := owner_of(config_map)) not in ("", owner):
        return other
    delete_desired_state(api, namespace, instance, owner)
    labels = instance_labels(instance, None)
    data = {"destroying": "true", "observedAt": timestamp()}
    with suppress(ApiNotFoundError):
        upsert_config_map(api, namespace, status_name(instance), owner, labels=labels, data=data)
    return ""


def delete_runtime_objects(api: Api, namespace: str, instance: str, owners: Collection[str]) -> None:
    """Delete the instance's status and desired-state ConfigMaps, Leases and EndpointSlices. Idempotent.

    Only objects that belong to one of `owners` are deleted.
    """
    for version, plural, name in (
        ("v1", "configmaps", desired_state_name(instance)),
        ("v1", "configmaps", status_name(instance)),
        ("coordination.k8s.io/v1", "leases", instance),
        ("coordination.k8s.io/v1", "leases", primary_lease_name(instance)),
        *(("discovery.k8s.io/v1", "endpointslices", name) for name in slice_names(instance)),
    ):
        path = path_of(version, plural, namespace, name)
        existing = api.find(path)
        if existing is not None and owner_of(existing) in owners:
            api.delete(path, uid=str(existing["metadata"]["uid"]))


def render_status(status: InstanceStatus) -> dict[str, str | None]:
    """Serialize the status as ConfigMap data for a merge patch, in which None removes a key."""
    desired = status.desired
    return {
        "phase": status.phase,
        "conditions": _json(status.conditions),
        "layout": _json(status.layout),
        "primaries": _json(status.primaries),
        "serverVersion": status.server_version,
        "done": _json(list(status.applied_steps)[-_MAX_STEPS_KEPT:]),
        "failure": status.failure or None,
        "failureOf": status.failed_process if status.failure and status.failed_process else None,
        "failureDetails": _json(status.failure_details) if status.failure else None,
        "formed": "true" if status.formed else None,
        "finished": "true" if status.finished else None,
        "destroying": "true" if status.destroying else None,
        "handedOver": status.switchover_id or None,
        "empty": "true" if status.empty else None,
        "shards": str(status.shards) if status.shards else None,
        "declared": None if desired is None else _json(desired.published(formed=False)),
        "observedAt": status.observed_at or timestamp(),
        "observer": status.observer or None,
    }


def parse_status(config_map: Object, jobs: Object | None = None) -> InstanceStatus:
    """Parse a status ConfigMap, and that of the Jobs. A key that is missing or invalid gets its default value."""
    data: dict[str, str] = config_map.get("data") or {}
    if reported := (jobs or {}).get("data") or {}:
        data = data | {key: reported[key] for key in _BACKUP_KEYS if key in reported}
    bootstrap = _load(data, "bootstrap", BootstrapRecord)
    shards = data.get("shards") or ""
    return InstanceStatus(
        phase=data.get("phase", ""),
        conditions=_load(data, "conditions", tuple[Condition, ...]) or (),
        layout=_load(data, "layout", Mapping[str, str]) or {},
        primaries=_load(data, "primaries", Mapping[str, str]) or {},
        server_version=data.get("serverVersion", ""),
        applied_steps=_load(data, "done", tuple[str, ...]) or (),
        failure=data.get("failure", ""),
        failed_process=data.get("failureOf", ""),
        failure_details=_load(data, "failureDetails", FailureDetails) or FailureDetails(),
        formed=data.get("formed") == "true",
        finished=data.get("finished") == "true",
        destroying=data.get("destroying") == "true",
        switchover_id=data.get("handedOver", ""),
        empty=data.get("empty") == "true",
        shards=int(shards) if shards.isdecimal() else 0,
        desired=_load(data, "declared", DesiredState),
        observed_at=data.get("observedAt", ""),
        observer=data.get("observer", ""),
        shard_ages=_load(data, _SHARD_AGES_KEY, ShardAges) or ShardAges(),
        bootstrap=bootstrap and bootstrap.with_progress(_load(reported, "bootstrap", BootstrapRecord)),
        follow=_load(reported, "follow", FollowReport),
        last_backup=_load(data, "lastBackup", LastBackup),
        held_backups=_load(data, "heldBackups", tuple[str, ...]) or (),
        last_verification=_load(data, "lastVerification", BackupEvent),
        zones=_load(data, ZONES_KEY, Mapping[str, str]) or {},
        empty_restart=_load(data, "emptyRestart", BackupEvent),
        contents=_load_contents(data),
        started_switchover=_load(data, "startedSwitchover", StartedSwitchover),
        lost_writes=_load(data, "lostWrites", LostWrites),
        source=_load(data, "source", SourceRecord),
        load_requirements=_load(data, "loadRequirements", LoadRequirements),
        used_switchovers=data.get("usedSwitchovers", ""),
        consent=_load(data, "consent", ConsentRecord) or ConsentRecord(),
        owner=owner_of(config_map),
        original=ORIGINAL_STATUS.items() <= data.items(),
        kubernetes_cluster=data.get("kubernetesCluster") or (config_map.get("metadata") or {}).get("uid", ""),
    )


def replication_spec(
    desired: DesiredGroup, instance: str, status: InstanceStatus | None, *, formed: bool = False
) -> ReplicationSpec:
    """Return the input of the replication planner, without a preferred primary or consent to data loss.

    The caller names the instance, because the copy of `desired` in the status is untrusted.
    """
    return ReplicationSpec(
        instance,
        desired.replicas,
        formed=formed or bool(status and status.formed),
        persistent=desired.persistent,
        empty=bool(status and status.empty),
        external=desired.announced,
        has_source=desired.replication.source is not None,
        awaits_promotion=bool(desired.replication.source and status and status.promotion_token),
    )


def recorded_primary(status: InstanceStatus | None) -> int | None:
    """Return the ordinal of a replication group's last primary according to the status, or None if unknown."""
    pod = status.primaries.get("s0", "") if status is not None else ""
    member = member_of_host(pod.rpartition("-s0-")[0], pod)
    return None if member is None else member.ordinal


def _path(namespace: str, instance: str) -> str:
    return path_of("v1", "configmaps", namespace, status_name(instance))


def _job_path(namespace: str, instance: str) -> str:
    return path_of("v1", "configmaps", namespace, job_status_name(instance))


def _load[T](data: Mapping[str, str], key: str, kind: type[T]) -> T | None:
    """Decode the JSON under `key`. Returns None if it is missing, is not JSON, or does not have the type `kind`."""
    try:
        return decode(kind, json.loads(data[key]))
    except KeyError, ValueError, RecursionError:
        return None


def _load_contents(data: Mapping[str, str]) -> dict[int, ShardContents]:
    contents: dict[int, ShardContents] = {}
    for key in data:
        match = _CONTENTS_KEY.fullmatch(key)
        if match is None:
            continue
        if record := _load(data, key, ShardContents):
            contents[int(match[1])] = record
    return contents


def _json(value: object) -> str:
    return json.dumps(encode(value), sort_keys=True)
