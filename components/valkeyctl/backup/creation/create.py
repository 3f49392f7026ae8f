"""The creation of a backup: a snapshot of each shard in turn, and then the manifest (ADR 26).

Each file holds exactly the keys of the slots that the manifest records for it, and these slots partition the key space.
A slot migration therefore invalidates only the files of the shards that it changes, and those are taken again.
"""

import math
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from itertools import cycle

from valkeyctl.agent.server.rdb import rdb_version
from valkeyctl.backup.creation.key_copy import copy_keys
from valkeyctl.backup.creation.snapshot import SnapshotEndedError, open_snapshot
from valkeyctl.backup.dataset import volatile_hash_count
from valkeyctl.backup.manifest import (
    Creator,
    Manifest,
    ShardFile,
    list_backups,
    new_name,
    with_adoptions,
    write_manifest,
)
from valkeyctl.backup.names import KEEP_DAYS, MAX_SHRINK_PERCENT, SAFETY_SUFFIX, BackupKind, ViaFile
from valkeyctl.backup.report import PermanentError, Reporter, timestamp
from valkeyctl.backup.retention import delete_backup, hold_before_drop
from valkeyctl.backup.sources import Servers, ServerState, Shard, UnstableError, plan_shards
from valkeyctl.backup.storage import Meter, Storage, StorageError
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import keys_by_database, minor_version_tuple, parse_memory, server_version
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.wait import Poll

#: Seconds for which a backup waits for the end of a failover or a slot migration, without storing a shard.
WAIT_S = 300.0
#: Seconds that a replica has to reach the offset that its primary had, before it counts as not in sync.
CATCH_UP_S = 10.0
#: The snapshots of a shard that must end early before it is copied key by key. One can be due to a restart.
SNAPSHOT_ATTEMPTS = 2
_FIRST_RETRY_S = 0.5
_MAX_RETRY_S = 15.0
_POLL_S = 0.05


@dataclass
class BackupRun:
    """One attempt to back up an instance. Not idempotent: each run creates a backup with a new name."""

    servers: Servers
    storage: Storage
    report: Reporter
    creator: Creator
    architecture: str
    encoding: Mapping[str, str] = field(default_factory=dict[str, str])
    max_shrink_percent: int = MAX_SHRINK_PERCENT
    via_file: ViaFile = ViaFile.NONE
    wait_s: float = WAIT_S
    catch_up_s: float = CATCH_UP_S
    #: A series that becomes a part of the instance's own, or "".
    adopt: str = ""
    kind: BackupKind = BackupKind.SCHEDULED
    #: The time for which the backup is kept, unless it is scheduled.
    life: timedelta = timedelta(days=KEEP_DAYS)
    name: str = field(init=False)
    #: The other backups in the storage, oldest first, once the run is complete.
    earlier: list[Manifest] = field(init=False, default_factory=list[Manifest])
    #: The names of the instance's held backups, once the run is complete.
    held: list[str] = field(init=False, default_factory=list[str])
    #: The start of the run, or the time on a server if that is earlier. Retention measures ages with it, so that a Job
    #: whose clock is far ahead does not expire every backup.
    earliest_time: datetime = field(init=False)
    _start: datetime = field(init=False, default_factory=lambda: datetime.now(UTC))
    _files: dict[int, ShardFile] = field(init=False, default_factory=dict[int, ShardFile])
    _ended_snapshots: Counter[int] = field(init=False, default_factory=Counter[int])
    _versions: set[str] = field(init=False, default_factory=set[str])

    def __post_init__(self) -> None:
        self.name = new_name(self._start)
        if self.kind is BackupKind.BEFORE_RESTORE:
            self.name += SAFETY_SUFFIX
        self.earliest_time = self._start

    def run(self) -> Manifest:
        """Store the backup, and return its manifest. After an error or SIGTERM, it deletes what it has stored.

        Raises StorageError, or ValkeyctlError if the instance is not stable within `wait_s`.
        """
        self.report.progress(f"starting backup {self.name} in {self.storage.location}")
        try:
            files = self._store_shards()
            earlier = list_backups(self.storage, self.report.warn)
            manifest = self._manifest(files, earlier)
            self.earlier = with_adoptions([*earlier, manifest])[:-1]
            self._reconcile_files(manifest)
            self.servers.endpoints()  # Raises if a restore has begun meanwhile; see `BackupGuard`.
            manifest, self.held = hold_before_drop(self.storage, self.earlier, manifest, self.max_shrink_percent)
            write_manifest(self.storage, manifest)
        except BaseException:
            with suppress(StorageError):  # A later backup deletes the rest.
                delete_backup(self.storage, self.name, self.storage.files(self.name))
            raise
        return manifest

    def _store_shards(self) -> list[ShardFile]:
        """Store each shard that has no file with its current slots, until all have one."""
        deadline = Deadline(math.inf)
        reported = ""
        failure = None
        extended: set[int] = set()
        poll = Poll("a backup of every shard", deadline, _FIRST_RETRY_S)
        for _ in poll:
            try:
                shards = plan_shards(*self.servers.observe_all())
                for shard in shards:
                    if shard.number not in self._files or self._files[shard.number].slots != shard.slots:
                        self._files.pop(shard.number, None)
                        self._files[shard.number] = self._store(shard)
                        deadline.at = math.inf
                        reported = ""
                return [self._files[shard.number] for shard in shards]
            except StorageError, PermanentError:
                raise
            except ValkeyctlError as error:
                problem = f"{error.where}: {error.problem}" if error.where else error.problem
                if due := self._due_key_by_key() - extended:
                    extended |= due
                    deadline.at = math.inf  # The snapshot of a large shard can take longer than `wait_s` to fail.
                deadline.at = min(deadline.at, time.monotonic() + self.wait_s)
                poll.interval_s = min(2 * poll.interval_s, _MAX_RETRY_S) if reported else _FIRST_RETRY_S
                if problem != reported:
                    self.report.progress(f"waiting: {problem}")
                reported = problem
                failure = error
        raise ValkeyctlError(
            f"the instance could not be backed up within {self.wait_s:.0f} s",
            cause=reported,
            remedy="Run `valkeyctl status`, and back up again when the instance is Ready.",
        ) from failure

    def _due_key_by_key(self) -> set[int]:
        """Return the shards whose next attempt is a key-by-key copy."""
        return {number for number, count in self._ended_snapshots.items() if count >= SNAPSHOT_ATTEMPTS}

    def _store(self, shard: Shard) -> ShardFile:
        """Store the shard's file. Raises UnstableError if it may not hold exactly the keys of its slots.

        The data is from between two observations of the primary that show the same slots and no migration.
        """
        primary = self.servers.observe(shard.primary.endpoint)
        shard.require_unchanged(primary)
        source = self._choose_source(shard, primary)
        if self._ended_snapshots[shard.number] < SNAPSHOT_ATTEMPTS:
            stored = self._store_snapshot(shard, primary, source)
        else:
            stored = self._store_key_by_key(shard, primary, source)
        self._versions.add(server_version(source.info))
        self.earliest_time = min(self.earliest_time, primary.time, source.time)
        role = "primary" if source.is_primary else "replica"
        contents = f"{pluralize(stored.keys, 'key')}, {format_bytes(stored.size_bytes)}"
        self.report.progress(f"stored {stored.file} from {role} {source.endpoint.pod}: {contents}")
        return stored

    def _store_snapshot(self, shard: Shard, primary: ServerState, source: ServerState) -> ShardFile:
        is_spare_copy = source.endpoint != primary.endpoint
        via_file = self.via_file is ViaFile.ALL or (self.via_file is ViaFile.REPLICAS and is_spare_copy)
        version = server_version(source.info)
        try:
            with open_snapshot(source.endpoint, self.servers.credentials(), version, via_file=via_file) as chunks:
                forked = self.servers.observe(source.endpoint)
                shard.require_unchanged(self.servers.observe(primary.endpoint), since=primary)
                stored = self._write(shard, source, chunks)
        except SnapshotEndedError:
            self._ended_snapshots[shard.number] += 1
            raise
        return replace(stored, keys_exact=_write_counters(source) == _write_counters(forked))

    def _store_key_by_key(self, shard: Shard, primary: ServerState, source: ServerState) -> ShardFile:
        # If this fails too, as for a very large key, snapshots get another chance.
        self._ended_snapshots[shard.number] = 0
        stored = self._write(shard, source, copy_keys(source, self.servers.credentials()))
        shard.require_unchanged(self.servers.observe(primary.endpoint), since=primary)
        after = self.servers.observe(source.endpoint)
        if not after.is_primary and not after.follows(primary):
            raise UnstableError(f"{source.endpoint.pod} lost its primary while its keys were copied")
        self.report.warn(
            f"shard {shard.number} was copied key by key, so its keys are not from one point in time: its snapshots "
            "ended early. If memory ran short, `valkeyctl status` gives the limit that a snapshot needs"
        )
        return replace(stored, key_by_key=True)

    def _write(self, shard: Shard, source: ServerState, chunks: Iterable[bytes]) -> ShardFile:
        file = f"shard-{shard.number}.rdb"
        taken_at = timestamp()
        meter = Meter()
        self.storage.write(f"{self.name}/{file}", meter.measure(chunks, f"storing {file}", self.report))
        databases = keys_by_database(source.info)
        memory = parse_memory(source.info)
        return ShardFile(
            shard=shard.number,
            file=file,
            slots=shard.slots,
            source=source.endpoint.pod,
            taken_at=taken_at,
            size_bytes=meter.size,
            sha256=meter.digest.hexdigest(),
            rdb_version=rdb_version(meter.first_chunk),
            keys=sum(databases.values()),
            volatile_hashes=volatile_hash_count(source.info),
            databases={int(name.removeprefix("db")): count for name, count in databases.items()},
            memory_bytes=memory.data if memory else 0,
        )

    def _choose_source(self, shard: Shard, primary: ServerState) -> ServerState:
        """Return a new observation of a replica that has reached the offset of `primary`, or else of the primary."""
        # A replica may be unreachable only briefly, e.g. until its node applies the NetworkPolicy to this new Pod.
        candidates = [replica.endpoint for replica in shard.replicas] or [
            endpoint
            for member, endpoint in self.servers.endpoints().items()
            if member.shard == shard.number and member != primary.endpoint.member
        ]
        for endpoint, _ in zip(
            cycle(candidates), Poll("a replica to catch up", self.catch_up_s, _POLL_S), strict=False
        ):
            with suppress(ValkeyctlError):
                replica = self.servers.observe(endpoint)
                if replica.follows(primary) and replica.offset >= primary.offset:
                    return replica
        return self.servers.observe(primary.endpoint)

    def _manifest(self, files: list[ShardFile], earlier: list[Manifest]) -> Manifest:
        series = self.creator.series_in(earlier)
        # Every manifest repeats the adoptions, because retention deletes the one that first recorded them.
        inherited = (
            one for backup in earlier if backup.series in (series, self.adopt) for one in backup.adopted_series
        )
        return Manifest(
            name=self.name,
            instance=self.creator.instance,
            namespace=self.creator.namespace,
            owner=self.creator.owner,
            kubernetes_cluster=self.creator.kubernetes_cluster,
            series=series,
            adopted_series=tuple(sorted({self.adopt, *inherited} - {"", series})),
            architecture=self.architecture,
            version=max(sorted(self._versions), key=lambda version: minor_version_tuple(version) or (0, 0)),
            started_at=timestamp(self._start),
            finished_at=timestamp(),
            shards=tuple(files),
            kind=self.kind,
            keep_until="" if self.kind is BackupKind.SCHEDULED else timestamp(self._start + self.life),
            encoding=self.encoding,
        )

    def _reconcile_files(self, manifest: Manifest) -> None:
        """Check that the storage lists each file with its size, and delete those of shards that have been removed."""
        stored = self.storage.files(self.name)
        for shard in manifest.shards:
            if (size := stored.pop(shard.file, None)) != shard.size_bytes:
                found = "it is missing" if size is None else f"it has {size:,} bytes"
                raise StorageError(
                    f"{self.storage.location}/{manifest.path_of(shard)} was not stored correctly",
                    cause=f"{shard.size_bytes:,} bytes were written, but {found}",
                    remedy="Check the storage, and that nothing else changes the files in this path.",
                )
        delete_backup(self.storage, self.name, stored)


def _write_counters(state: ServerState) -> object:
    """Return a value that changes with every write, expiry and eviction."""
    return state.info["rdb_changes_since_last_save"], keys_by_database(state.info)
