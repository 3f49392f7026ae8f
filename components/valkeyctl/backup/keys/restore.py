"""The subcommand `restore-keys`: reads the matching keys of a backup, one file at a time, and accounts for each."""

from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.job import Job
from valkeyctl.backup.keys.merge import Counts, LargeKey, Merge, free_bytes, staging_name
from valkeyctl.backup.keys.pattern import compile_pattern
from valkeyctl.backup.report import PermanentError, Reporter, Throttle
from valkeyctl.backup.restore.origin import BackupOrigin, OriginFile
from valkeyctl.backup.restore.pieces import LENGTH_COMMANDS, read_pieces, read_stream_pieces
from valkeyctl.backup.restore.rdb import Record
from valkeyctl.backup.restore.reader import BATCH_BYTES, MAX_BATCH_KEYS, Entry, Expiry, payload_bytes, read_database
from valkeyctl.backup.restore.target import Instance
from valkeyctl.backup.restore.transfer import decoded_batches
from valkeyctl.backup.selection import find_backup
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.records.status import read_status

_AGAIN = "Run the command again."

Info = Mapping[str, str]


def add_subcommand(add_parser: Callable[..., ArgumentParser]) -> None:
    """Add `restore-keys` to the Job's command line."""
    parser = add_parser("restore-keys", help="add the matching keys of a backup to the running instance")
    parser.add_argument("name")
    # In hexadecimal, because a key need not be text, and Kubernetes expands `$(NAME)` in an argument.
    parser.add_argument("--match-hex", type=bytes.fromhex, required=True, help="the glob pattern")
    parser.add_argument("--overwrite", action="store_true", help="also replace the keys that exist")
    parser.add_argument("--dry-run", action="store_true", help="only count the keys")
    parser.add_argument("--allow-eviction", action="store_true", help="let a full cache evict other keys")
    parser.set_defaults(handler=_restore_keys)


def _restore_keys(job: Job, args: Namespace) -> dict[str, object]:
    """Restore the keys, and return their `Counts`. Idempotent. Raises ValkeyctlError."""
    _require_no_bootstrap(job)
    storage = job.storage()
    manifest = find_backup(storage, args.name, creator=job.creator(), warn=job.report.warn)
    instance = Instance(lambda: job.endpoints().values(), job.credentials, job.encoding)
    merge = Merge(
        instance, instance.discover(), Throttle(job.report), args.overwrite, args.dry_run, args.allow_eviction
    )
    reader = _Reader(merge, compile_pattern(args.match_hex).fullmatch, job.report)
    counts = merge.counts
    before = _primaries_info(instance)
    try:
        with BackupOrigin(storage, manifest, job.scratch).open() as contents:
            for open_shard in contents.shards:
                with open_shard() as file:
                    if isinstance(file, OriginFile):
                        reader.read(file)
        after = _primaries_info(instance)
        _verify(reader.matched, counts, before, after)
    except ValkeyctlError as error:
        raise _stopped(error, counts, dry_run=args.dry_run) from error
    if warning := _memory_warning(counts, before, after, dry_run=args.dry_run):
        job.report.warn(warning)
    return {
        "backup": manifest.name,
        "creator": manifest.creator,
        "dryRun": args.dry_run,
        "matched": reader.matched,
        "restored": counts.restored,
        "overwritten": counts.overwritten,
        "kept": counts.kept,
        "expired": counts.expired,
        "sizeBytes": counts.size_bytes,
    }


def _require_no_bootstrap(job: Job) -> None:
    status = read_status(*job.scope)
    if status and status.bootstrap and status.bootstrap.is_active:
        raise PermanentError(
            "keys cannot be restored yet",
            cause=f"the restore from {status.bootstrap.origin} is not complete, and replaces all keys",
            remedy="Run `pulumi up` to its end.",
        )


def _primaries_info(instance: Instance) -> list[dict[str, str]]:
    with instance.connect(instance.discover()) as target:
        return target.info()


def _verify(matched: int, counts: Counts, before: Sequence[Info], after: Sequence[Info]) -> None:
    if {info["run_id"] for info in after} != {info["run_id"] for info in before}:
        raise UnavailableError("a primary restarted or failed over, which can lose the latest writes")
    if counts.total != matched:
        raise PermanentError(
            f"{pluralize(matched, 'key')} of the backup match, but {counts.total:,} are accounted for",
            remedy="Restore the backup into a second instance, and report this error.",
        )


def _stopped(error: ValkeyctlError, counts: Counts, *, dry_run: bool) -> PermanentError:
    """Return `error` with the number of keys that stay written, and without the remedies of `pulumi up`."""
    written = 0 if dry_run else counts.restored + counts.overwritten
    remedy = "Wait until `valkeyctl status` shows Ready." if isinstance(error, UnavailableError) else error.remedy
    return PermanentError(
        f"it stopped after writing at least {pluralize(written, 'key')}" if written else error.what,
        cause=error.problem if written else error.cause,
        remedy=f"{remedy} {_AGAIN}".lstrip(),
    )


def _memory_warning(counts: Counts, before: Sequence[Info], after: Sequence[Info], *, dry_run: bool) -> str:
    if not dry_run:
        evicted = sum(int(info["evicted_keys"]) for info in after) - sum(int(info["evicted_keys"]) for info in before)
        return f"the instance evicted {pluralize(evicted, 'key')} meanwhile" if evicted > 0 else ""
    free = [free_bytes(info) for info in after]
    total = sum(filter(None, free))
    if None in free or counts.size_bytes <= total:
        return ""
    return f"the keys may not fit: they have {format_bytes(counts.size_bytes)}, and {format_bytes(total)} are free"


@dataclass
class _Reader:
    """The pass over the files of a backup. `matched` counts the matching keys independently of `merge`."""

    merge: Merge
    matches: Callable[[bytes], object]
    report: Reporter
    matched: int = 0

    def read(self, file: OriginFile) -> None:
        """Pass each matching key of a file to `merge`, or count it as expired."""
        file.rdb.is_wanted = self._is_wanted
        self._read_batches(file)
        self.merge.counts.expired += file.rdb.expired
        for database, record in file.rdb.large:
            self._read_large_key(file, database, record)
        _, expired = file.load_rest()
        if file.rdb.rest:
            self._read_rest(file, expired)

    def _is_wanted(self, key: bytes) -> bool:
        if self.matches(key) is None:
            return False
        self.matched += 1
        return True

    def _read_batches(self, file: OriginFile) -> None:
        """Collect the matches of several batches, because each write costs a connection and a wait for the replicas."""
        database = 0
        strings = list[Entry]()
        dumped = list[Entry]()
        for batch, decoded in decoded_batches(file.scratch, file.rdb, BATCH_BYTES):
            pending = strings + dumped
            if batch.database != database or len(pending) >= MAX_BATCH_KEYS or payload_bytes(pending) >= BATCH_BYTES:
                self.merge.add(database, strings=strings, dumped=dumped)
                database = batch.database
                strings = []
                dumped = []
            strings += batch.strings
            dumped += decoded
            self.merge.counts.expired += len(batch.encoded) - len(decoded)  # Hashes whose fields have all expired.
            self.merge.throttle.progress(f"reading {file.scratch.name}: {file.rdb.keys:,} keys, {self.matched:,} match")
        self.merge.add(database, strings=strings, dumped=dumped)

    def _read_large_key(self, file: OriginFile, database: int, record: Record) -> None:
        key, expires_at, (start, end) = record
        scratch = file.scratch
        scratch.load(file.rdb.excerpt([(start, end)]))
        kind = scratch.server.call(("TYPE", key))
        if (measure := LENGTH_COMMANDS.get(kind)) is None:
            self.merge.counts.expired += 1  # It is a hash whose fields have all expired.
            return
        if not self.merge.needs(database, key, expires_at, end - start):
            return
        memory_bytes = scratch.server.call(("MEMORY", "USAGE", key, "SAMPLES", 0))
        length = (measure, scratch.server.call((measure, key)))
        large = LargeKey(key, staging_name(key), expires_at, end - start, memory_bytes, length)
        scratch.server.call(("RENAME", key, large.staged))
        with scratch.as_commands() as aof:
            self.merge.build(database, large, read_stream_pieces(aof) if kind == b"stream" else read_pieces(aof))

    def _read_rest(self, file: OriginFile, expired: int) -> None:
        """Read the keys from the first one of an unknown type on, which the scratch server has loaded."""
        server = file.scratch.server
        for database in Dataset.from_info([server.info()]).databases:
            server.call(("SELECT", database))
            for batch in read_database(server, Expiry.ABSOLUTE):
                self.merge.add(database, dumped=[entry for entry in batch if self._is_wanted(entry[0])])
                self.merge.throttle.progress(f"reading {file.scratch.name}: {self.matched:,} keys match")
        if expired:
            self.report.warn(f"the names of {pluralize(expired, 'expired key')} are unknown, so they are not counted")
