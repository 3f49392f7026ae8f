"""A script that copies all keys from one Valkey instance to another, with their types, databases and TTLs.

    python copy_data.py sessions.old.svc sessions.new.svc --from-password /from/password --to-password /to/password

Either instance may be a cluster. For a replication group, pass the Service of its primary, `<instance>-rw`. The script
needs valkey-py and network access to the Pods; `job.yaml` runs it as a Kubernetes Job. See docs/how-to/copy-data.md for
the procedure.
"""

from __future__ import annotations

import argparse
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import valkey
from valkey.crc import key_slot

Address = tuple[str, int]
#: A key, its expiry (Unix time in milliseconds, or -1 for none), and its `DUMP` payload.
Item = tuple[bytes, int, bytes]

SLOTS = 16384
#: Attempts per batch, one second apart. A failover takes several seconds.
ATTEMPTS = 30
PROGRESS_INTERVAL_S = 5


class Instance:
    """The source or target instance: its slot map, and one client per server and database."""

    def __init__(self, address: str, password: Path | None, authority: Path | None = None) -> None:
        """Connect to the instance and load its slot map.

        Args:
            address: `host` or `host:port` of any server of a cluster, or of the primary of a replication group.
            password: File with the password. It is read verbatim, like a mounted Secret.
            authority: File with the CA certificate. Enables TLS.
        """
        host, _, port = address.partition(":")
        self.name = address
        self._seed = (host, int(port or 6379))
        self._password = password.read_bytes().decode() if password else None
        self._tls = {"ssl": True, "ssl_ca_certs": str(authority), "ssl_check_hostname": True} if authority else {}
        self._clients: dict[tuple[Address, int], valkey.Valkey] = {}
        self.refresh_slots()

    def refresh_slots(self) -> None:
        """Refresh the slot map, and exit if a slot has no primary. A server without cluster mode owns all slots."""
        seed = self.client(self._seed)
        self._owners: dict[int, Address] = {}
        if not seed.info("cluster")["cluster_enabled"]:
            self._owners = dict.fromkeys(range(SLOTS), self._seed)
            return
        for start, end, (host, port, *_), *_ in seed.execute_command("CLUSTER SLOTS"):
            owner = (host.decode() if host else self._seed[0], port)
            self._owners |= dict.fromkeys(range(start, end + 1), owner)
        if len(self._owners) < SLOTS:
            raise SystemExit(
                f"{self.name}: {SLOTS - len(self._owners)} slots have no primary; repair the cluster first"
            )

    def client(self, server: Address, database: int = 0) -> valkey.Valkey:
        """Return the cached client for `server` and `database`."""
        if (server, database) not in self._clients:
            host, port = server
            self._clients[server, database] = valkey.Valkey(
                host=host, port=port, db=database, password=self._password, socket_timeout=60, **self._tls
            )
        return self._clients[server, database]

    def counts(self) -> dict[tuple[Address, int], int]:
        """Return the key count of each non-empty (primary, database) pair."""
        return {
            (server, int(name.removeprefix("db"))): stats["keys"]
            for server in sorted(set(self._owners.values()))
            for name, stats in self.client(server).info("keyspace").items()
        }

    def require_databases(self, databases: Iterable[int]) -> None:
        """Exit with an error if the instance lacks one of `databases`."""
        for database in sorted(databases):
            try:
                self.client(self._seed, database).ping()
            except valkey.ResponseError as error:
                raise SystemExit(f"{self.name} has no database {database}: {error}") from None

    def read(self, server: Address, database: int, batch: int) -> Iterator[list[Item]]:
        """Yield all keys in one database of `server`, in batches of about `batch` keys."""
        client, cursor = self.client(server, database), None
        while cursor != 0:
            cursor, keys = client.scan(cursor or 0, count=batch)
            pipe = client.pipeline(transaction=False)
            for key in keys:
                pipe.pexpiretime(key).dump(key)
            replies = pipe.execute()
            # `DUMP` returns nil for a key that expired or was deleted after the `SCAN`.
            yield [item for item in zip(keys, replies[::2], replies[1::2], strict=True) if item[2] is not None]

    def write(self, database: int, items: Sequence[Item]) -> None:
        """Write `items` with `RESTORE`, replacing existing keys. Idempotent.

        Failed keys are retried with a refreshed slot map, because their slots may have moved. Exits with an error after
        `ATTEMPTS` attempts, or at once if the target cannot read the `DUMP` format of the source.
        """
        for attempt in range(ATTEMPTS):
            if attempt:
                time.sleep(1)
            try:
                if attempt:
                    self.refresh_slots()
                items, last_error = self._restore(database, items)
            except (valkey.ConnectionError, valkey.TimeoutError) as error:
                last_error = error
            if not items:
                return
            if "DUMP payload" in str(last_error):
                remedy = "set `rdb-version-check: relaxed` in its `config` during the copy"
                raise SystemExit(f"{self.name} is older than the source and rejects its DUMP format: {remedy}")
        raise SystemExit(f"{self.name} rejected {len(items)} keys, including {items[0][0]!r}: {last_error}")

    def _restore(self, database: int, items: Sequence[Item]) -> tuple[list[Item], Exception | None]:
        """Send each item to the owner of its slot. Return the rejected items and the last error."""
        by_owner: dict[Address, list[Item]] = defaultdict(list)
        for item in items:
            by_owner[self._owners[key_slot(item[0])]].append(item)
        refused: list[Item] = []
        last_error = None
        for owner, owned_items in by_owner.items():
            pipe = self.client(owner, database).pipeline(transaction=False)
            for key, expires, value in owned_items:
                pipe.restore(key, max(expires, 0), value, replace=True, absttl=True)
            for item, reply in zip(owned_items, pipe.execute(raise_on_error=False), strict=True):
                if isinstance(reply, Exception):
                    refused.append(item)
                    last_error = reply
        return refused, last_error


def copy(source: Instance, target: Instance, batch: int) -> int:
    """Copy all keys from `source` to `target`, printing progress. Return the number of keys copied."""
    copied, reported_at = 0, time.monotonic()
    counts = source.counts()
    for server, database in counts:
        for items in source.read(server, database, batch):
            target.write(database, items)
            copied += len(items)
            if time.monotonic() - reported_at > PROGRESS_INTERVAL_S:
                reported_at = time.monotonic()
                print(f"{copied} of about {sum(counts.values())} keys", flush=True)
    return copied


def main() -> None:
    """Parse the command line, check the target, and copy the keys."""
    parser = argparse.ArgumentParser(description="Copy all keys from one Valkey instance to another.")
    parser.add_argument("source", help="host or host:port of the instance to read")
    parser.add_argument("target", help="host or host:port of the instance to write")
    parser.add_argument("--from-password", type=Path, help="file with the password of the source")
    parser.add_argument("--to-password", type=Path, help="file with the password of the target")
    parser.add_argument("--from-ca", type=Path, help="CA certificate file of the source; enables TLS")
    parser.add_argument("--to-ca", type=Path, help="CA certificate file of the target; enables TLS")
    parser.add_argument("--replace", action="store_true", help="allow a non-empty target and overwrite its keys")
    parser.add_argument("--batch", type=int, default=100, help="keys per batch; lower it for large keys (default 100)")
    args = parser.parse_args()
    try:
        source = Instance(args.source, args.from_password, args.from_ca)
        target = Instance(args.target, args.to_password, args.to_ca)
        target.require_databases({database for _, database in source.counts()})
        if (existing := sum(target.counts().values())) and not args.replace:
            raise SystemExit(f"{target.name} has {existing} keys; with --replace, matching keys are overwritten")
        copied = copy(source, target, args.batch)
        print(f"{copied} keys copied; {target.name} has {sum(target.counts().values())} now")
    except valkey.ValkeyError as error:
        raise SystemExit(f"{error}. Fix the cause and run the copy again with --replace") from error


if __name__ == "__main__":
    main()
