"""Builders for backups in a storage directory."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256

from valkeyctl.backup.manifest import Manifest, ShardFile, list_backups, new_name, write_manifest
from valkeyctl.backup.names import SAFETY_SUFFIX, BackupKind
from valkeyctl.backup.report import timestamp
from valkeyctl.backup.retention import hold_before_drop
from valkeyctl.backup.storage import DirectoryStorage

NOW = datetime(2026, 11, 30, 3, tzinfo=UTC)
DATA = b"REDIS0011 and the rest"


def store(
    storage: DirectoryStorage, days_ago: float, *, instance: str = "sessions", name: str = "", keys: int = 1
) -> Manifest:
    start = NOW - timedelta(days=days_ago)
    shard = ShardFile(shard=0, file="shard-0.rdb", size_bytes=len(DATA), sha256=sha256(DATA).hexdigest(), keys=keys)
    manifest = Manifest(
        name=name or new_name(start),
        instance=instance,
        namespace="valkey",
        architecture="replica",
        version="9.1.2",
        started_at=timestamp(start),
        finished_at=timestamp(start),
        shards=(shard,),
    )
    storage.write(manifest.path_of(shard), [DATA])
    manifest, _ = hold_before_drop(storage, list_backups(storage), manifest, 50)
    write_manifest(storage, manifest)
    return manifest


def store_unscheduled(storage: DirectoryStorage, days_ago: float, kind: BackupKind, life_days: int = 30) -> Manifest:
    start = NOW - timedelta(days=days_ago)
    name = new_name(start) + (SAFETY_SUFFIX if kind is BackupKind.BEFORE_RESTORE else "")
    keep_until = timestamp(start + timedelta(days=life_days))
    manifest = replace(store(storage, days_ago, name=name), kind=kind, keep_until=keep_until)
    write_manifest(storage, manifest)
    return manifest


def store_of(storage: DirectoryStorage, days_ago: float, stack: str) -> Manifest:
    manifest = replace(store(storage, days_ago), owner=f"acme/valkey/{stack}/sessions", series="")
    write_manifest(storage, manifest)
    return manifest
