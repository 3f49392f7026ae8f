"""Tracking of cluster writes, to verify that no acknowledged write is lost."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import valkey

from tests.dataplane import cluster_helpers
from tests.dataplane.redirecting_client import RedirectingClient
from tests.dataplane.servers import Fleet

WAIT_MS = 500


@dataclass
class WriteTracker:
    """A record of the values that each key may have. None means that the key is absent.

    Replication is asynchronous, so a failover can undo an acknowledged write. A new value therefore replaces the
    earlier ones only if a replica confirmed it or the primary has no replica. Otherwise all of them remain allowed.
    """

    fleet: Fleet
    values: dict[str, set[str | None]] = field(default_factory=dict[str, set[str | None]])
    count: int = 0

    def write(self, keys: Sequence[str], *, delete: bool = False) -> None:
        """Set `keys` to new values, or delete them. A write that fails may or may not have taken effect."""
        client = RedirectingClient(self.fleet)
        try:
            for key in keys:
                self.count += 1
                self._write(client, key, None if delete else str(self.count))
        finally:
            client.close()

    def check(self) -> None:
        """Assert that every key has an allowed value. From then on, only that value is allowed."""
        actual = cluster_helpers.read(self.fleet, list(self.values))
        wrong = {key: (actual[key], allowed) for key, allowed in self.values.items() if actual[key] not in allowed}
        assert not wrong, "keys differ from their acknowledged values"
        self.values = {key: {value} for key, value in actual.items()}

    def _write(self, client: RedirectingClient, key: str, value: str | None) -> None:
        previous = self.values.get(key, {None})
        command = ("DEL", key) if value is None else ("SET", key, value)
        try:
            client.execute(*command)
            durable = self._survives_failover(client)
        except (valkey.ValkeyError, AssertionError, OSError):
            durable = False
        self.values[key] = {value} if durable else previous | {value}

    def _survives_failover(self, client: RedirectingClient) -> bool:
        """Return whether the last write survives a failover: a replica confirmed it, or there is no replica."""
        if int(str(client.execute_on_last_node("WAIT", "1", str(WAIT_MS)))) > 0:
            return True
        primary_id = client.execute_on_last_node("CLUSTER", "MYID")
        return not any(
            node.primary_id == primary_id for node in cluster_helpers.observe_once(self.fleet).nodes.values()
        )
