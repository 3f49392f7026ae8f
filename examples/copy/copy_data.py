"""Copies all keys of one instance of Valkey into another, whatever their types, databases and times to live.

    python copy_data.py sessions.old.svc sessions.new.svc --from-password /from/password --to-password /to/password

Either may be a cluster; of a dataset name the Service of its primary, `<instance>-rw`. Needs valkey-py, and a place
from where the Pods can be reached: `job.yaml` runs it in one. See docs/how-to/copy-data.md for the procedure.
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
#: A key, when it expires (milliseconds since 1970, or -1), and its value as the server packs it.
Item = tuple[bytes, int, bytes]

SLOTS = 16384
#: How often what could not be written is tried again, a second apart. A failover takes some seconds.
ATTEMPTS = 30
TOLD_EVERY_S = 5


class Instance:
    """One of the two: who has which slots, and a connection to each server and database."""

    def __init__(self, address: str, password: Path | None, authority: Path | None = None) -> None:
        """`password`: a file that holds it, byte for byte, as a mounted Secret does. `authority`: one with who has
        signed for its servers, where they speak TLS.
        """
        host, _, port = address.partition(":")
        self.name = address
        self._first = (host, int(port or 6379))
        self._password = password.read_bytes().decode() if password else None
        self._tls = {"ssl": True, "ssl_ca_certs": str(authority), "ssl_check_hostname": True} if authority else {}
        self._clients: dict[tuple[Address, int], valkey.Valkey] = {}
        self.look()

    def look(self) -> None:
        """Asks who has which slots. A server of no cluster has them all."""
        first = self.client(self._first)
        self._owners: dict[int, Address] = {}
        if not first.info("cluster")["cluster_enabled"]:
            self._owners = dict.fromkeys(range(SLOTS), self._first)
            return
        for start, end, (host, port, *_), *_ in first.execute_command("CLUSTER SLOTS"):
            owner = (host.decode() if host else self._first[0], port)
            self._owners |= dict.fromkeys(range(start, end + 1), owner)
        if len(self._owners) < SLOTS:
            raise SystemExit(f"{self.name}: {SLOTS - len(self._owners)} slots have no primary; heal it first")

    def client(self, server: Address, database: int = 0) -> valkey.Valkey:
        """A client of one server and database."""
        if (server, database) not in self._clients:
            host, port = server
            self._clients[server, database] = valkey.Valkey(
                host=host, port=port, db=database, password=self._password, socket_timeout=60, **self._tls
            )
        return self._clients[server, database]

    def counts(self) -> dict[tuple[Address, int], int]:
        """(server, database) → how many keys are there; none for those that are empty."""
        return {
            (server, int(name.removeprefix("db"))): told["keys"]
            for server in sorted(set(self._owners.values()))
            for name, told in self.client(server).info("keyspace").items()
        }

    def refuse_unknown(self, databases: Iterable[int]) -> None:
        """Ends here where it lacks one of the databases."""
        for database in sorted(databases):
            try:
                self.client(self._first, database).ping()
            except valkey.ResponseError as error:
                raise SystemExit(f"{self.name} has no database {database}: {error}") from None

    def read(self, server: Address, database: int, batch: int) -> Iterator[list[Item]]:
        """All keys of a server's database, about `batch` at a time."""
        client, cursor = self.client(server, database), None
        while cursor != 0:
            cursor, keys = client.scan(cursor or 0, count=batch)
            pipe = client.pipeline(transaction=False)
            for key in keys:
                pipe.pexpiretime(key).dump(key)
            told = pipe.execute()
            # What has gone since the scan has no value.
            yield [item for item in zip(keys, told[::2], told[1::2], strict=True) if item[2] is not None]

    def write(self, database: int, items: Sequence[Item]) -> None:
        """Writes keys over those of the same name. What is refused is tried again: its slot may have moved."""
        for attempt in range(ATTEMPTS):
            if attempt:
                time.sleep(1)
            try:
                if attempt:
                    self.look()
                items, why = self._restore(database, items)
            except (valkey.ConnectionError, valkey.TimeoutError) as error:
                why = error
            if not items:
                return
            if "DUMP payload" in str(why):
                remedy = "set `rdb-version-check: relaxed` under its config, as long as this takes"
                raise SystemExit(f"{self.name} is older than the other, and refuses what that has packed: {remedy}")
        raise SystemExit(f"{self.name} doesn't take {len(items)} keys, among them {items[0][0]!r}: {why}")

    def _restore(self, database: int, items: Sequence[Item]) -> tuple[list[Item], Exception | None]:
        """Writes each where it belongs; returns what was refused, and why."""
        by_owner: dict[Address, list[Item]] = defaultdict(list)
        for item in items:
            by_owner[self._owners[key_slot(item[0])]].append(item)
        refused: list[Item] = []
        why = None
        for owner, its in by_owner.items():
            pipe = self.client(owner, database).pipeline(transaction=False)
            for key, expires, value in its:
                pipe.restore(key, max(expires, 0), value, replace=True, absttl=True)
            for item, answer in zip(its, pipe.execute(raise_on_error=False), strict=True):
                if isinstance(answer, Exception):
                    refused.append(item)
                    why = answer
        return refused, why


def copy(source: Instance, target: Instance, batch: int) -> int:
    """Copies everything; returns how many keys that were."""
    copied, told = 0, time.monotonic()
    there = source.counts()
    for server, database in there:
        for items in source.read(server, database, batch):
            target.write(database, items)
            copied += len(items)
            if time.monotonic() - told > TOLD_EVERY_S:
                told = time.monotonic()
                print(f"{copied} of about {sum(there.values())} keys", flush=True)
    return copied


def main() -> None:
    """Reads the command line, and copies."""
    parser = argparse.ArgumentParser(description="Copy all keys of one instance of Valkey into another.")
    parser.add_argument("source", help="host or host:port of the instance to read")
    parser.add_argument("target", help="host or host:port of the instance to write")
    parser.add_argument("--from-password", type=Path, help="file with the password of the source")
    parser.add_argument("--to-password", type=Path, help="file with the password of the target")
    parser.add_argument("--from-authority", type=Path, help="file with who has signed for the source, if it speaks TLS")
    parser.add_argument("--to-authority", type=Path, help="the same for the target")
    parser.add_argument("--replace", action="store_true", help="write into a target that has keys, over the same names")
    parser.add_argument("--batch", type=int, default=100, help="keys at a time; fewer where they are large (100)")
    given = parser.parse_args()
    try:
        source = Instance(given.source, given.from_password, given.from_authority)
        target = Instance(given.target, given.to_password, given.to_authority)
        target.refuse_unknown({database for _, database in source.counts()})
        if (present := sum(target.counts().values())) and not given.replace:
            raise SystemExit(
                f"{target.name} has {present} keys; with --replace those of the same names are overwritten"
            )
        copied = copy(source, target, given.batch)
        print(f"{copied} keys copied; {target.name} has {sum(target.counts().values())} now")
    except valkey.ValkeyError as error:
        raise SystemExit(f"{error}. Once that is mended, run it again with --replace") from error


if __name__ == "__main__":
    main()
