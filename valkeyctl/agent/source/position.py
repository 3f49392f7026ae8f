"""The position of the instance's data in the source's stream: which sources continue it, and how old it is. Pure.

A full sync replaces the data with that of whatever server has the source's address. Replication IDs tell a failover of
the source from its loss: a promoted replica remembers the ID of the stream that it left, and a server that started
empty or from an AOF knows none. Source: https://valkey.io/topics/replication/, "Replication ID explained".
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, replace

from valkeyctl.dataplane.replication.model import History
from valkeyctl.kube.records.source import SourceRecord

MAX_SAMPLES = 3600
"""The number of observations that are kept while the instance lags. Beyond that, its lag is overstated."""


@dataclass(frozen=True)
class SourceSample:
    """One observation of the source, at the Unix time `at`."""

    at: float
    history: History
    uptime_s: int


def divergence(record: SourceRecord | None, source: SourceSample) -> str:
    """Return why a sync from `source` would discard data, or "" if it may proceed.

    A standby can be ahead of a replica that the source promotes. It gives those writes up, as the source has. It does
    not give up writes that it accepted itself, or that the source lost in a restart from an older snapshot.
    """
    if record is None:
        return ""
    history = source.history
    ends = {history.second_id: history.second_end, history.replication_id: history.offset}
    if not record.replication_id or record.replication_id not in ends:
        return "the source has restarted without its replication history, or is another instance"
    missing = record.offset - ends[record.replication_id]
    if missing <= 0:
        return ""
    if record.was_primary:
        return f"the source lacks the last {missing:,} bytes of the writes that this instance accepted"
    has_restarted = record.replication_id == history.second_id and source.uptime_s < source.at - record.heard_at
    return f"the source has restarted from a snapshot that is {missing:,} bytes behind" if has_restarted else ""


class Position:
    """The tracker that keeps a `SourceRecord` current. `record` is None until the first sync has finished."""

    def __init__(self) -> None:
        self.record: SourceRecord | None = None
        self._pending: deque[SourceSample] = deque(maxlen=MAX_SAMPLES)

    def record_local(self, local: History) -> None:
        """Raise the offset to that of the local server, which is more recent than a stored one."""
        record = self.record
        if record is not None and record.replication_id == local.replication_id and not record.was_primary:
            self.record = replace(record, offset=max(record.offset, local.offset))

    def advance(self, source: SourceSample, linked: History | None) -> None:
        """Accept a source that continues the data. `linked` is the position of the local server if its link is up."""
        stream, record = source.history.replication_id, self.record
        has_stream = linked is not None and linked.replication_id == stream
        if record is None and not has_stream:
            return
        record = record or SourceRecord()
        if self._pending and source.history.offset < self._pending[-1].history.offset:
            self._pending.clear()
        self._pending.append(source)
        offset, current_at = record.offset if record.replication_id == stream else 0, record.current_at
        if linked is not None and has_stream:
            offset = linked.offset
            while self._pending and self._pending[0].history.offset <= offset:
                current_at = self._pending.popleft().at
        self.record = SourceRecord(replication_id=stream, offset=offset, heard_at=source.at, current_at=current_at)
