"""The layout of a backup in storage, and its manifest.

    <name>/shard-<n>.rdb    One RDB file per shard.
    <name>/manifest.json    Written last. Without it, the directory is not a backup.
    <name>/hold             Optional and empty. It exempts the backup from retention.

A name is the UTC start time and a random suffix, such as `20261130-030000-4f9c`.

A *series* is the backups of one instance, across renames and recoveries (ADR 26). Retention and `latest` work within
one series. Its ID is stored only in the manifests, so it outlives the namespace and Pulumi's state.

Every manifest ever written must stay readable, so a new field needs a default (ADR 31).

The functions that take a `Storage` raise StorageError.
"""

import json
import re
import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import astuple, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import takewhile
from pathlib import Path

from valkeyctl.backup.names import NAME_PATTERN, SAFETY_SUFFIX, BackupKind
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.storage import NotFoundError, Storage, StorageDeniedError, copy_to_file
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.kube.records.compatibility import RELEASE, RELEASE_KEY, refuse_newer
from valkeyctl.kube.records.serialization import decode, encode
from valkeyctl.kube.records.status import InstanceStatus, LastBackup

MANIFEST_FILE = "manifest.json"
HOLD_FILE = "hold"
SHARD_FILE_PATTERN = r"shard-\d+\.rdb"
_TIME_FORMAT = "%Y%m%d-%H%M%S"
#: The difference between the clocks of two machines that is still ordinary.
_MAX_CLOCK_SKEW = timedelta(minutes=5)


class InvalidManifestError(PermanentError):
    """A manifest cannot be read. Retention never deletes such a backup."""


class NewerBackupError(InvalidManifestError):
    """A newer release wrote the backup."""


@dataclass(frozen=True, kw_only=True)
class ShardFile:
    """The RDB file of one shard.

    Attributes:
        file: The file name in the backup's directory.
        slots: The slots that the shard owned, such as `0-5460`, or "" outside a cluster.
        source: The Pod that produced the file.
        taken_at: The time of the snapshot, in RFC 3339 format.
        rdb_version: The version in the file's header.
        keys: The number of keys just before the snapshot, including expired ones that were not deleted yet.
        keys_exact: No write happened between that count and the snapshot, so the file has exactly `keys` keys.
        volatile_hashes: How many of `keys` are hashes with expiring fields, which vanish with their last field.
        databases: `keys` by database number.
        memory_bytes: The memory that the keys took on the source.
        key_by_key: The file is no snapshot: each key has a value that it had at some time after `taken_at`.
    """

    shard: int
    file: str
    slots: str = ""
    source: str = ""
    taken_at: str = ""
    size_bytes: int
    sha256: str
    rdb_version: int = 0
    keys: int
    keys_exact: bool = False
    volatile_hashes: int = 0
    databases: Mapping[int, int] = field(default_factory=dict[int, int], hash=False)
    memory_bytes: int = 0
    key_by_key: bool = False

    def __post_init__(self) -> None:
        if not re.fullmatch(SHARD_FILE_PATTERN, self.file):
            raise ValueError("the file name must have the form shard-<n>.rdb")


@dataclass(frozen=True, kw_only=True)
class Manifest:
    """The description of a complete backup. Times are in RFC 3339 format, and `version` is the newest source's.

    `series` identifies the instance across renames and recoveries. See `Creator` for `owner` and `kubernetes_cluster`.
    `adopted_series` are the other series that have become a part of it.
    `shrunk_from` names the held backups that are far larger than this one, oldest first. `held` is not stored in the
    manifest; `read_listing` sets it.
    `keep_until` is the end of the life of a backup that is not scheduled. Releases before 0.10 recorded neither that
    nor `kind`, so their backups count as scheduled, and their safety backups never expire.
    """

    name: str
    instance: str
    namespace: str
    owner: str = ""
    kubernetes_cluster: str = ""
    series: str = ""
    adopted_series: tuple[str, ...] = ()
    architecture: str
    version: str
    started_at: str
    finished_at: str
    shards: tuple[ShardFile, ...]
    shrunk_from: tuple[str, ...] = ()
    held: bool = False
    kind: BackupKind = BackupKind.SCHEDULED
    keep_until: str = ""
    #: The `encoding_settings` in the instance's `config`, on which `memory_bytes` depends.
    encoding: Mapping[str, str] = field(default_factory=dict[str, str], hash=False)

    def __post_init__(self) -> None:
        if not self.shards:
            raise ValueError("a backup must have at least one shard")
        if self.start_time.tzinfo is None:
            raise ValueError("started_at must have a time zone")
        if self.keep_until and datetime.fromisoformat(self.keep_until).tzinfo is None:
            raise ValueError("keep_until must have a time zone")
        if self.name.endswith(SAFETY_SUFFIX):
            object.__setattr__(self, "kind", BackupKind.BEFORE_RESTORE)
        if not self.series:
            object.__setattr__(self, "series", Creator(self.namespace, self.instance, self.owner).series_in(()))

    @property
    def creator(self) -> str:
        """The instance that was backed up, such as `valkey/sessions (acme/valkey/prod/sessions)`."""
        return str(Creator(self.namespace, self.instance, self.owner))

    @property
    def start_time(self) -> datetime:
        """`started_at`, parsed. The backup has every write that was acknowledged before this time."""
        return datetime.fromisoformat(self.started_at)

    @property
    def keys(self) -> int:
        """The number of keys in all shards."""
        return sum(shard.keys for shard in self.shards)

    @property
    def size_bytes(self) -> int:
        """The size of all RDB files."""
        return sum(shard.size_bytes for shard in self.shards)

    @property
    def memory_bytes(self) -> int:
        """The memory that all keys took."""
        return sum(shard.memory_bytes for shard in self.shards)

    @property
    def is_snapshot(self) -> bool:
        """Whether each shard's file is from one point in time, and so has no part of a transaction."""
        return not any(shard.key_by_key for shard in self.shards)

    def has_outlived(self, now: datetime) -> bool:
        """Return whether the backup has a life of its own, which has ended at `now`."""
        return bool(self.keep_until) and datetime.fromisoformat(self.keep_until) < now

    def as_last_backup(self) -> LastBackup:
        """Return the record of this backup for the instance's status."""
        return LastBackup(self.name, self.started_at, self.keys, self.size_bytes, self.shrunk_from, len(self.shards))

    def path_of(self, shard: ShardFile) -> str:
        """Return the path of a shard's file in the storage."""
        return f"{self.name}/{shard.file}"

    def summary(self) -> dict[str, object]:
        """Return the totals, as a Job reports them."""
        return {
            "name": self.name,
            "series": self.series,
            "namespace": self.namespace,
            "instance": self.instance,
            "owner": self.owner,
            "startedAt": self.started_at,
            "finishedAt": self.finished_at,
            "version": self.version,
            "architecture": self.architecture,
            "shards": len(self.shards),
            "keys": self.keys,
            "sizeBytes": self.size_bytes,
            "memoryBytes": self.memory_bytes,
            "kind": self.kind.value,
            "keepUntil": self.keep_until,
            "held": self.held,
            "keyByKey": not self.is_snapshot,
            "shrunkFrom": list(self.shrunk_from),
        }


def new_name(start: datetime) -> str:
    """Return the name for a backup that starts at `start`."""
    return f"{start.astimezone(UTC).strftime(_TIME_FORMAT)}-{secrets.token_hex(2)}"


def start_time_of(name: str) -> datetime | None:
    """Return the time in a result of `new_name`, or None for any other string."""
    if not re.fullmatch(NAME_PATTERN, name):
        return None
    try:
        return datetime.strptime(name.rpartition("-")[0], _TIME_FORMAT).replace(tzinfo=UTC)
    except ValueError:
        return None


def is_future(start: datetime) -> bool:
    """Return whether no backup can have started at `start` yet, according to this machine's clock."""
    return start > datetime.now(UTC) + _MAX_CLOCK_SKEW


def write_manifest(storage: Storage, manifest: Manifest) -> None:
    """Write the manifest, which completes the backup."""
    stored = {key: value for key, value in encode(manifest).items() if key != "held"}
    storage.write(f"{manifest.name}/{MANIFEST_FILE}", [json.dumps({RELEASE_KEY: RELEASE, **stored}, indent=1).encode()])


def read_manifest(storage: Storage, name: str, prefetched: Mapping[str, bytes] | None = None) -> Manifest:
    """Read the manifest in the directory `name`, which becomes its name. Raises InvalidManifestError."""
    path = f"{name}/{MANIFEST_FILE}"
    text = (prefetched or {}).get(path) or b"".join(storage.read(path))
    try:
        document = {**json.loads(text), "name": name}
        refuse_newer(f"backup {name} in {storage.location}", document.get(RELEASE_KEY), NewerBackupError)
        return decode(Manifest, document)
    except ValueError as error:
        cause = str(error)
    except TypeError:
        cause = "it is not a JSON object"
    raise InvalidManifestError(f"{storage.location}/{path} is invalid", cause=cause, remedy="Use another backup.")


def backup_names(paths: Iterable[str]) -> list[str]:
    """Return the sorted names of the directories that have a manifest, given the result of `Storage.files`."""
    return sorted(name for name, _, file in (path.partition("/") for path in paths) if file == MANIFEST_FILE)


def hold_path(name: str) -> str:
    """Return the path of the file that holds the backup `name`."""
    return f"{name}/{HOLD_FILE}"


@dataclass(frozen=True)
class Listing:
    """The directories with a manifest in a storage.

    Attributes:
        readable: The manifests that could be read, oldest first.
        excluded: The reason why a readable backup does not count, by name: it lacks a file, or has a future date.
        unreadable: The error for each other manifest, by name: it is invalid, denied, or of a newer release.
    """

    location: str
    readable: list[Manifest]
    excluded: Mapping[str, str]
    unreadable: Mapping[str, PermanentError]

    @property
    def backups(self) -> list[Manifest]:
        """The backups that count, oldest first. Retention neither counts nor deletes any other."""
        return with_adoptions([backup for backup in self.readable if backup.name not in self.excluded])

    def summary(self) -> dict[str, object]:
        """Return the result of `valkeyctl backup list`."""
        return {
            "location": self.location,
            "backups": [backup.summary() for backup in self.backups],
            "excluded": [backup.summary() for backup in self.readable if backup.name in self.excluded],
            "unreadable": list(self.unreadable),
        }


def list_backups(storage: Storage, warn: Callable[[str], None] | None = None) -> list[Manifest]:
    """Return the backups of `read_listing` that count."""
    return read_listing(storage, warn).backups


def read_listing(storage: Storage, warn: Callable[[str], None] | None = None) -> Listing:
    """Read every manifest once. Each unreadable or excluded backup is described to `warn`."""
    paths = storage.files()
    manifests = list[Manifest]()
    unreadable = dict[str, PermanentError]()
    names = backup_names(paths)
    prefetched = storage.prefetch([f"{name}/{MANIFEST_FILE}" for name in names]) if len(names) > 1 else {}
    for name in names:
        try:
            manifest = read_manifest(storage, name, prefetched)
        except NotFoundError:
            continue  # Another Job has just deleted it.
        except (InvalidManifestError, StorageDeniedError) as error:
            unreadable[name] = error
        else:
            unreleased = tuple(larger for larger in manifest.shrunk_from if hold_path(larger) in paths)
            manifests.append(replace(manifest, held=hold_path(name) in paths, shrunk_from=unreleased))
    manifests.sort(key=lambda manifest: (manifest.start_time, manifest.name))
    excluded = {backup.name: reason for backup in manifests if (reason := _exclusion_reason(storage, backup, paths))}
    if warn is not None:
        for error in unreadable.values():
            warn(error.problem)
        for name, reason in excluded.items():
            warn(f"backup {name} does not count, and does not expire: {reason}")
    return Listing(storage.location, manifests, excluded, unreadable)


def _exclusion_reason(storage: Storage, manifest: Manifest, sizes: Mapping[str, int]) -> str:
    """Return why a backup does not count, or "". `sizes` is the result of `Storage.files`."""
    if is_future(manifest.start_time):
        return f"its date, {manifest.started_at}, is in the future, so a clock is wrong or its manifest was edited"
    try:
        for shard in manifest.shards:
            require_size(storage, manifest, shard, sizes.get(manifest.path_of(shard)))
    except PermanentError as error:
        return error.problem
    return ""


def download(storage: Storage, manifest: Manifest, shard: ShardFile, target: Path, report: Operation = SILENT) -> None:
    """Copy a shard's file to the local file `target`.

    Raises PermanentError if the size or the checksum differs from the manifest.
    """
    path = manifest.path_of(shard)
    size, checksum = copy_to_file(storage, path, target, report)
    require_size(storage, manifest, shard, size)
    if checksum != shard.sha256:
        cause = f"its SHA-256 checksum is {checksum}, and the manifest records {shard.sha256}"
        raise PermanentError(f"{storage.location}/{path} is damaged", cause=cause, remedy="Use another backup.")


def require_size(storage: Storage, manifest: Manifest, shard: ShardFile, size: int | None) -> None:
    """Raise PermanentError unless a shard's file has the manifest's size. `size` is None if the file is missing."""
    if size != shard.size_bytes:
        if size is None:
            state = "missing"
        elif size < shard.size_bytes:
            state = "truncated"
        else:
            state = "too long"
        raise PermanentError(
            f"{storage.location}/{manifest.path_of(shard)} is {state}",
            cause=f"it has {size or 0:,} bytes, and the manifest records {shard.size_bytes:,}",
            remedy="Use another backup.",
        )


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

    def __str__(self) -> str:
        owner = f" ({self.owner})" if self.owner else ""
        return f"{self.namespace}/{self.instance}{owner}"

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
        can distinguish a rehearsal from a recovery there. Without `owner`, as in a config file, only the names count.
        """
        namesakes = [backup for backup in backups if self.has_same_names(backup)]
        if not self.owner:
            return namesakes
        own = self.series_in(backups)
        series = {own} & {backup.series for backup in backups}
        if not (series and self.last_backup):
            newer = takewhile(lambda backup: backup.series != own, reversed(backups))
            series |= {backup.series for backup in newer if self._has_same_owner(backup)}
        return [backup for backup in namesakes if backup.series in series]

    def has_same_names(self, backup: Manifest) -> bool:
        """Return whether `backup` is of an instance with this namespace and name."""
        return (backup.namespace, backup.instance) == (self.namespace, self.instance)

    def _has_same_owner(self, backup: Manifest) -> bool:
        """Compare the namespace too, because a stack can have an instance of this name in each."""
        return (backup.owner, backup.namespace) == (self.owner, self.namespace)

    def _continues(self, backup: Manifest) -> bool:
        """Return whether `backup` was taken by this instance, or by one that cannot exist any more."""
        if not self.has_same_names(backup):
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
