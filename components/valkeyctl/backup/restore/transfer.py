"""The copy of the keys and functions of one shard of the origin, from a server or from an RDB file (ADR 29)."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

from valkey.crc import key_slot

from valkeyctl.backup.connection import Connection, encode
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.report import PermanentError, Reporter, Throttle
from valkeyctl.backup.restore.counts import Info, Keyspace, Tally, library_count
from valkeyctl.backup.restore.origin import OriginFile
from valkeyctl.backup.restore.pieces import LENGTH_COMMANDS, read_pieces, read_stream_pieces
from valkeyctl.backup.restore.pipeline import large_key_bytes
from valkeyctl.backup.restore.rdb import KEY_OVERHEAD, Batch, RdbFile, Record
from valkeyctl.backup.restore.reader import BATCH_BYTES, DUMP, Entry, Expiry, read_database
from valkeyctl.backup.restore.target import Instance, Primary
from valkeyctl.backup.scratch import ScratchFile
from valkeyctl.dataplane.info import key_count, parse_info
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes


@dataclass
class Transfer:
    """The writes of one attempt. Its methods are idempotent, and raise UnavailableError or PermanentError.

    The scratch server can take longer than the primaries keep an idle connection, so each step has its own.
    """

    instance: Instance
    primaries: Sequence[Primary]
    tally: Tally
    throttle: Throttle
    expected_keys: int

    def copy_server(self, server: Connection) -> None:
        """Copy what a server has, with commands that only read."""
        before = server.full_info()
        self.tally.begin_source()
        expiry = Expiry.of(before)
        with self.instance.connect(self.primaries) as target:
            if library_count(before):
                target.restore_functions(server.call(("FUNCTION", "DUMP")))
            for database in Keyspace.of(before).databases:
                target.select(database)
                if database:  # A new connection is in database 0, and some managed services have no `SELECT`.
                    server.call(("SELECT", database))
                for batch in read_database(server, expiry):
                    target.write(dumped=batch)
                    self._count(database, batch)
                    self.tally.note_payloads(database, batch)
        self.tally.finish_source(server.name, before, server.full_info())

    def copy_file(self, file: OriginFile) -> None:
        """Copy each key of a file, or count it as expired. The scratch server holds a batch or large key at a time."""
        scratch = file.scratch
        rdb = file.rdb
        self.copy_server(scratch.server)  # It has the functions, and no key.
        with self.instance.connect(self.primaries) as target:
            for batch, dumped in decoded_batches(scratch, rdb, min(map(large_key_bytes, target.info()))):
                target.select(batch.database)
                target.write(strings=batch.strings, dumped=dumped)
                self._count(batch.database, batch.strings + dumped)
                self.tally.note_payloads(batch.database, dumped)
                self.tally.expired += len(batch.encoded) - len(dumped)
        for database, record in rdb.large:
            self._copy_large_key(file, database, record)
        loaded, expired = file.load_rest()
        if rdb.rest:
            copied_before = self.tally.keys
            self.copy_server(scratch.server)
            # `copy_server` has verified that only keys with a TTL can be missing.
            expired += loaded - (self.tally.keys - copied_before)
        self.tally.expired += rdb.expired + expired

    def _copy_large_key(self, file: OriginFile, database: int, record: Record) -> None:
        (key, expires_at, span) = record
        server = file.scratch.server
        file.scratch.load(file.rdb.excerpt([span]))
        kind = server.call(("TYPE", key))
        if (measure := LENGTH_COMMANDS.get(kind)) is None:
            _require_all_returned(file.scratch, 0, server.info())
            self.tally.expired += 1  # It is a hash whose fields have all expired.
            return
        length = server.call((measure, key))
        owner = [primary for primary in self.primaries if key_slot(key) in primary.slots]
        with file.scratch.as_commands() as aof, self.instance.connect(owner) as target:
            target.select(database)
            pieces = read_stream_pieces(aof) if kind == b"stream" else read_pieces(aof)
            for size in target.build(key, expires_at, pieces, (measure, length)):
                self.tally.size_bytes += size
                self._count(database, [])
        self._count(database, [(key, expires_at, b"")])
        self.tally.note_field_expiry(database, expires_at, file.rdb.last_field_expiry(span))

    def _count(self, database: int, batch: list[Entry]) -> None:
        self.tally.add(database, batch)
        size = format_bytes(self.tally.size_bytes)
        self.throttle.progress(f"copied {self.tally.keys:,} of about {pluralize(self.expected_keys, 'key')} ({size})")


def check_file(file: OriginFile, report: Reporter, *, count_expiring: bool) -> dict[int, float]:
    """Load every key of a file as `Transfer.copy_file` does, and write none. Raises PermanentError.

    Returns the fraction of the file's memory that each slot will need. Keys with a TTL need `count_expiring` to count.
    """
    by_slot = Counter[int]()
    total = 0
    for key, expires_at, size in _measured_keys(file, report):
        total += size
        if count_expiring or not expires_at:
            by_slot[key_slot(key)] += size
    file.load_rest()
    total += file.rdb.expired_bytes
    if file.rdb.rest:
        total += Dataset.from_info([file.scratch.server.info()]).memory_bytes
    return {slot: size / max(total, 1) for slot, size in by_slot.items()}


def _measured_keys(file: OriginFile, report: Reporter) -> Iterator[tuple[bytes, int, int]]:
    """Yield the name, the expiration time and the bytes of memory of each key."""
    scratch = file.scratch
    rdb = file.rdb
    throttle = Throttle(report)
    large = (Batch(database, encoded=[record]) for database, record in rdb.large)
    for number, batch in enumerate(chain(rdb.batches(BATCH_BYTES), large), start=1):
        queries = b"".join(encode(("MEMORY", "USAGE", key, "SAMPLES", 0)) for key, _, _ in batch.encoded)
        scratch.start_load(rdb.excerpt([span for _, _, span in batch.encoded]), then=queries)
        for key, expires_at, value in batch.strings:
            yield key, expires_at, len(key) + len(value) + KEY_OVERHEAD
        for (key, expires_at, _), size in zip(batch.encoded, scratch.finish_load(len(batch.encoded)), strict=True):
            yield key, expires_at, size or 0
        throttle.progress(f"checking {scratch.name}: {pluralize(rdb.keys, 'key')} in {number:,} batches")


def decoded_batches(scratch: ScratchFile, rdb: RdbFile, large_bytes: int) -> Iterator[tuple[Batch, list[Entry]]]:
    """Yield each batch with the `DUMP` payloads of its encoded keys, while the scratch server decodes the next one."""
    previous = Batch(0)
    for batch in chain(rdb.batches(large_bytes), [Batch(0)]):
        payloads: list[Any] = []
        if previous.encoded:
            *payloads, keyspace = scratch.finish_load(len(previous.encoded) + 1)
            _require_all_returned(scratch, sum(map(bool, payloads)), parse_info(keyspace))
        if batch.encoded:
            dumps = b"".join([DUMP % (len(key), key) for key, _, _ in batch.encoded])
            queries = dumps + encode(("INFO", "keyspace"))
            scratch.start_load(rdb.excerpt([span for _, _, span in batch.encoded]), then=queries)
        pairs = zip(previous.encoded, payloads, strict=True)
        # A hash whose fields have all expired has no payload.
        yield previous, [(key, expires_at, payload) for (key, expires_at, _), payload in pairs if payload]
        previous = batch


def _require_all_returned(scratch: ScratchFile, returned: int, info: Info) -> None:
    """Raise PermanentError if the scratch server's `info` shows keys that were not read, and would count as expired."""
    loaded = key_count(info)
    if returned < loaded:
        raise PermanentError(
            f"not all keys of {scratch.name} were read",
            cause=f"the scratch server loaded {pluralize(loaded, 'key')} of a batch, and returned {returned:,}",
            remedy="Load the file into a server of your own, and copy that with `bootstrap.source`.",
        )
