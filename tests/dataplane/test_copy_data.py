"""The documented way to copy the data of one instance into another, between architectures and to a newer version."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import valkey

from tests.dataplane import scenes
from tests.dataplane.servers import NODE_TIMEOUT_MS, PORT, Fleet, Server, new_address

SCRIPT = Path(__file__).parents[2] / "examples" / "copy" / "copy_data.py"
PASSWORD = "two words\n"  # noqa: S105 - of a test
COUNT = 1000
LARGE = 20_000
BINARY = b"\x00\xff{\r\n}\x80"


@pytest.fixture
def single(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """One server of no cluster, of the release line that the test names."""
    address = new_address()
    server = Server(request.param, address, address, tmp_path, {"requirepass": PASSWORD}, cluster_mode=False)
    server.start()
    try:
        server.await_answer()
        yield server
    finally:
        server.kill()


def formed(line: str, **options: str) -> Fleet:
    """A cluster of three primaries, not yet started."""
    return Fleet(scenes.spec_of(3, 0, node_timeout_ms=NODE_TIMEOUT_MS), line, options, password=PASSWORD)


def client(address: str, database: int = 0) -> valkey.Valkey:
    return valkey.Valkey(host=address, port=PORT, db=database, password=PASSWORD)


def clustered(fleet: Fleet) -> valkey.ValkeyCluster:
    first = next(iter(fleet.servers.values()))
    return valkey.ValkeyCluster(host=first.address, port=PORT, password=PASSWORD)


def run(folder: Path, source: str, target: str, *words: str) -> tuple[int, str]:
    """Code and output of the script."""
    secret = folder / "password"
    secret.write_bytes(PASSWORD.encode())
    passwords = ("--from-password", str(secret), "--to-password", str(secret))
    command = [sys.executable, str(SCRIPT), f"{source}:{PORT}", f"{target}:{PORT}", *passwords, *words]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    return done.returncode, (done.stdout + done.stderr).strip()


def fill(source: valkey.Valkey | valkey.ValkeyCluster) -> float:
    """Writes keys of several kinds; returns when one of them expires."""
    for number in range(COUNT):
        source.set(f"key-{number}", number)
    source.set(BINARY, BINARY)
    source.hset("large", mapping={f"field-{number}": "x" * 20 for number in range(LARGE)})
    source.rpush("list", *range(100))
    expires = int(time.time()) + 1000
    source.set("expiring", "soon", exat=expires)
    source.set("gone", "at once", px=1)
    return expires


def check(target: valkey.Valkey | valkey.ValkeyCluster, expires: float) -> None:
    assert [target.get(f"key-{number}") for number in range(COUNT)] == [str(n).encode() for n in range(COUNT)]
    assert target.get(BINARY) == BINARY
    assert target.hlen("large") == LARGE
    assert target.lrange("list", 0, -1) == [str(number).encode() for number in range(100)]
    assert target.expiretime("expiring") == expires
    assert target.ttl("key-1") == -1
    assert target.get("gone") is None


@pytest.mark.core
@pytest.mark.parametrize("single", ["9.1"], indirect=True)
def test_from_a_cluster_to_one_dataset(single: Server, tmp_path: Path) -> None:
    with formed("8.1") as fleet:
        scenes.run_fresh(fleet)
        expires = fill(clustered(fleet))
        source = next(iter(fleet.servers.values())).address
        code, told = run(tmp_path, source, single.address)
        assert (code, told.splitlines()[-1]) == (
            0,
            f"{COUNT + 4} keys copied; {single.address}:{PORT} has {COUNT + 4} now",
        )
        check(client(single.address), expires)
        # What was written meanwhile comes with a second run, which has to be meant.
        clustered(fleet).set("key-1", "later")
        code, told = run(tmp_path, source, single.address)
        assert code == 1
        assert f"has {COUNT + 4} keys; with --replace" in told
        assert run(tmp_path, source, single.address, "--replace")[0] == 0
        assert client(single.address).get("key-1") == b"later"


@pytest.mark.parametrize("single", ["8.1"], indirect=True)
def test_from_one_dataset_to_a_cluster_with_its_databases(single: Server, tmp_path: Path) -> None:
    expires = fill(client(single.address))
    client(single.address, 3).set("key-1", "of another database")
    with formed("9.1", **{"cluster-databases": "4"}) as fleet:
        scenes.run_fresh(fleet)
        target = next(iter(fleet.servers.values())).address
        assert run(tmp_path, single.address, target)[0] == 0
        check(clustered(fleet), expires)
        others = [client(server.address, 3).dbsize() for server in fleet.servers.values()]
        assert sum(others) == 1


@pytest.mark.parametrize("single", ["8.1"], indirect=True)
def test_nothing_is_copied_where_a_database_is_missing(single: Server, tmp_path: Path) -> None:
    for database in (0, 3):
        client(single.address, database).set("a", "b")
    with formed("9.1") as fleet:
        scenes.run_fresh(fleet)
        target = next(iter(fleet.servers.values())).address
        code, told = run(tmp_path, single.address, target)
        assert code == 1
        assert f"{target}:{PORT} has no database 3" in told
        assert sum(fleet.client(member).dbsize() for member in fleet.servers) == 0


@pytest.mark.parametrize("single", ["8.1"], indirect=True)
def test_back_to_an_older_version(single: Server, tmp_path: Path) -> None:
    """Its servers refuse what newer ones have packed, unless they are told to try."""
    with formed("9.1") as fleet:
        scenes.run_fresh(fleet)
        expires = fill(clustered(fleet))
        source = next(iter(fleet.servers.values())).address
        code, told = run(tmp_path, source, single.address)
        assert code == 1
        assert "set `rdb-version-check: relaxed`" in told
        client(single.address).config_set("rdb-version-check", "relaxed")
        assert run(tmp_path, source, single.address)[0] == 0
        check(client(single.address), expires)
