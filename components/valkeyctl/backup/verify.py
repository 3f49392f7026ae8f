"""The verification of a backup, whose files must have their checksums and key counts and load, and of a destination."""

import secrets
from contextlib import AbstractContextManager
from functools import partial

from valkeyctl.backup.connection import Connection
from valkeyctl.backup.manifest import Manifest, ShardFile, download
from valkeyctl.backup.report import PermanentError, Reporter
from valkeyctl.backup.scratch import Scratch, ScratchFile
from valkeyctl.backup.storage import Storage, StorageDeniedError, StorageError
from valkeyctl.dataplane.model import pluralize


def verify_destination(storage: Storage, report: Reporter) -> None:
    """Write, list, read and delete a small file, as a backup does. Raises StorageError.

    A denied deletion is only a warning, because an append-only bucket can still store backups.
    """
    path = f"write-test-{secrets.token_hex(4)}"
    storage.write(path, [path.encode()])
    try:
        if b"".join(storage.read(path)) != path.encode() or path not in storage.files():
            raise StorageError(
                f"{storage.location}/{path} was not stored correctly",
                cause="the storage accepted the file, but does not list it or returns other contents",
                remedy="Check `endpoint` and `provider`.",
            )
    finally:
        try:
            storage.delete(path)
        except StorageDeniedError as error:
            report.warn(f"`retention` will have no effect: {error.problem}")


def verify_backup(storage: Storage, manifest: Manifest, scratch: Scratch) -> dict[str, object]:
    """Load each file of a backup, and return the Job's result. Changes nothing. Raises ValkeyctlError.

    For each shard, the result has the `keys` that a restore would copy now, those that have `expired` since the backup,
    and the count that the manifest `expected` for both together.
    """
    shards: list[dict[str, object]] = []
    total = 0
    for shard in manifest.shards:
        with downloaded_shard(storage, manifest, shard, scratch) as file:
            file.load()
            keys, expired = load_counts(file.server)
        require_key_count(file.name, shard, keys + expired)
        scratch.report.progress(f"verified {manifest.path_of(shard)}: {pluralize(keys, 'key')}")
        shards.append({"file": shard.file, "keys": keys, "expired": expired, "expected": shard.keys})
        total += keys
    return {"backup": manifest.name, "creator": manifest.creator, "keys": total, "shards": shards}


def downloaded_shard(
    storage: Storage, manifest: Manifest, shard: ShardFile, scratch: Scratch
) -> AbstractContextManager[ScratchFile]:
    """Provide the file of a shard. Raises PermanentError if it is damaged, StorageError, and UnavailableError."""
    name = f"{storage.location}/{manifest.path_of(shard)}"
    return scratch.downloaded(
        name, partial(download, storage, manifest, shard, report=scratch.report), manifest.encoding
    )


def require_key_count(name: str, shard: ShardFile, found: int) -> None:
    """Raise PermanentError if the manifest rules out that the file `name` has `found` keys, including expired ones."""
    if shard.keys_exact and not shard.keys - shard.volatile_hashes <= found <= shard.keys:
        raise PermanentError(
            f"{name} does not match its manifest",
            cause=f"it has {pluralize(found, 'key')}, and the manifest records {shard.keys:,}",
            remedy="Use another backup.",
        )


def load_counts(server: Connection) -> tuple[int, int]:
    """Return how many keys of its RDB file a server has loaded, and how many it has skipped as expired.

    Neither count includes a hash whose fields have all expired.
    """
    info = server.info()
    return int(info["rdb_last_load_keys_loaded"]), int(info["rdb_last_load_keys_expired"])
