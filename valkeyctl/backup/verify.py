"""The verification of a backup: each file must have its checksum, load into a server, and have its key count."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from functools import partial

from valkeyctl.backup.connection import Connection
from valkeyctl.backup.dataset import format_keys
from valkeyctl.backup.manifest import Manifest, ShardFile, download
from valkeyctl.backup.report import PermanentError, Reporter
from valkeyctl.backup.scratch import Scratch
from valkeyctl.backup.storage import Storage


def verify_backup(storage: Storage, manifest: Manifest, scratch: Scratch, report: Reporter) -> dict[str, object]:
    """Load each file of a backup, and return the Job's result. Changes nothing. Raises like `loaded_shard`.

    For each shard, the result has the `keys` that a restore would copy now, those that have `expired` since the backup,
    and the count that the manifest `expected` for both together.
    """
    shards: list[dict[str, object]] = []
    total = 0
    for shard in manifest.shards:
        with loaded_shard(storage, manifest, shard, scratch) as server:
            keys, expired = _load_counts(server)
        report.progress(f"verified {manifest.path_of(shard)}: {format_keys(keys)}")
        shards.append({"file": shard.file, "keys": keys, "expired": expired, "expected": shard.keys})
        total += keys
    return {"backup": manifest.name, "keys": total, "shards": shards}


@contextmanager
def loaded_shard(storage: Storage, manifest: Manifest, shard: ShardFile, scratch: Scratch) -> Generator[Connection]:
    """Load the file of a shard into the scratch server, and yield a connection to that server.

    Raises PermanentError if the file does not match the manifest or cannot be loaded, StorageError, and
    UnavailableError.
    """
    name = f"{storage.location}/{manifest.path_of(shard)}"
    with scratch.loaded(name, partial(download, storage, manifest, shard)) as server:
        found = sum(_load_counts(server))
        if shard.keys_exact and not shard.keys - shard.volatile_hashes <= found <= shard.keys:
            raise PermanentError(
                f"{name} does not match its manifest",
                cause=f"it has {format_keys(found)}, and the manifest records {shard.keys:,}",
                remedy="Use another backup.",
            )
        yield server


def _load_counts(server: Connection) -> tuple[int, int]:
    """Return how many keys of its RDB file a server has loaded, and how many it has skipped as expired.

    Neither count includes a hash whose fields have all expired.
    """
    info = server.info()
    return int(info["rdb_last_load_keys_loaded"]), int(info["rdb_last_load_keys_expired"])
