"""Tests of examples/copy/copy_data.py across topologies and Valkey versions."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import valkey

from tests.dataplane import cluster_helpers
from tests.dataplane.servers import NODE_TIMEOUT_MS, PORT, Fleet, Server, new_address
from valkeyctl.dataplane.acl import DEFAULT, DEFAULT_RULES

SCRIPT = Path(__file__).parents[2] / "examples" / "copy" / "copy_data.py"
PASSWORD = "two words\n"  # noqa: S105 - a test password
COUNT = 1000
LARGE = 20_000
BINARY = b"\x00\xff{\r\n}\x80"


@pytest.fixture
def standalone(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """Run a server without cluster mode, on the minor version given as the fixture parameter."""
    address = new_address()
    server = Server(request.param, address, address, tmp_path, {"requirepass": PASSWORD}, cluster_mode=False)
    server.start()
    try:
        server.await_ping()
        yield server
    finally:
        server.kill()


def new_fleet(version: str, **options: str) -> Fleet:
    """Return a fleet of three primaries that is not yet started."""
    return Fleet(cluster_helpers.spec_of(3, 0, node_timeout_ms=NODE_TIMEOUT_MS), version, options, password=PASSWORD)


def client(address: str, database: int = 0) -> valkey.Valkey:
    return valkey.Valkey(host=address, port=PORT, db=database, password=PASSWORD)


def cluster_client(fleet: Fleet) -> valkey.ValkeyCluster:
    first = next(iter(fleet.servers.values()))
    return valkey.ValkeyCluster(host=first.address, port=PORT, password=PASSWORD)


def restrict_default_user(*servers: Server) -> None:
    """Give `default`, as which the script authenticates, the unprivileged rules that it has in a deployed instance."""
    for server in servers:
        client(server.address).execute_command("ACL", "SETUSER", DEFAULT, *DEFAULT_RULES)


def run(folder: Path, source: str, target: str, *args: str) -> tuple[int, str]:
    """Run the script, and return its exit code and output."""
    secret = folder / "password"
    secret.write_bytes(PASSWORD.encode())
    passwords = ("--from-password", str(secret), "--to-password", str(secret))
    command = [sys.executable, str(SCRIPT), f"{source}:{PORT}", f"{target}:{PORT}", *passwords, *args]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    return result.returncode, (result.stdout + result.stderr).strip()


def fill(source: valkey.Valkey | valkey.ValkeyCluster) -> float:
    """Write keys of several types, and return the Unix time at which the key `expiring` expires."""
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
@pytest.mark.parametrize("standalone", ["9.1"], indirect=True)
def test_copies_cluster_to_standalone_server(standalone: Server, tmp_path: Path) -> None:
    with new_fleet("8.1") as fleet:
        cluster_helpers.run_fresh(fleet)
        restrict_default_user(standalone, *fleet.servers.values())
        expires = fill(cluster_client(fleet))
        source = next(iter(fleet.servers.values())).address
        code, output = run(tmp_path, source, standalone.address)
        assert (code, output.splitlines()[-1]) == (
            0,
            f"{COUNT + 4} keys copied; {standalone.address}:{PORT} has {COUNT + 4} now",
        )
        check(client(standalone.address), expires)
        # A second run copies later writes, but requires `--replace`.
        cluster_client(fleet).set("key-1", "later")
        code, output = run(tmp_path, source, standalone.address)
        assert code == 1
        assert f"has {COUNT + 4} keys; with --replace" in output
        assert run(tmp_path, source, standalone.address, "--replace")[0] == 0
        assert client(standalone.address).get("key-1") == b"later"


@pytest.mark.parametrize("standalone", ["8.1"], indirect=True)
def test_copies_all_databases_from_standalone_server_to_cluster(standalone: Server, tmp_path: Path) -> None:
    expires = fill(client(standalone.address))
    client(standalone.address, 3).set("key-1", "of another database")
    with new_fleet("9.1", **{"cluster-databases": "4"}) as fleet:
        cluster_helpers.run_fresh(fleet)
        restrict_default_user(standalone, *fleet.servers.values())
        target = next(iter(fleet.servers.values())).address
        assert run(tmp_path, standalone.address, target)[0] == 0
        check(cluster_client(fleet), expires)
        others = [client(server.address, 3).dbsize() for server in fleet.servers.values()]
        assert sum(others) == 1


@pytest.mark.parametrize("standalone", ["8.1"], indirect=True)
def test_nothing_is_copied_if_target_lacks_a_database(standalone: Server, tmp_path: Path) -> None:
    for database in (0, 3):
        client(standalone.address, database).set("a", "b")
    with new_fleet("9.1") as fleet:
        cluster_helpers.run_fresh(fleet)
        target = next(iter(fleet.servers.values())).address
        code, output = run(tmp_path, standalone.address, target)
        assert code == 1
        assert f"{target}:{PORT} has no database 3" in output
        assert sum(fleet.client(member).dbsize() for member in fleet.servers) == 0


@pytest.mark.parametrize("standalone", ["8.1"], indirect=True)
def test_copy_to_older_version_needs_relaxed_rdb_check(standalone: Server, tmp_path: Path) -> None:
    """An older server rejects the `DUMP` payloads of a newer one unless `rdb-version-check` is relaxed."""
    with new_fleet("9.1") as fleet:
        cluster_helpers.run_fresh(fleet)
        expires = fill(cluster_client(fleet))
        source = next(iter(fleet.servers.values())).address
        code, output = run(tmp_path, source, standalone.address)
        assert code == 1
        assert "set `rdb-version-check: relaxed`" in output
        client(standalone.address).config_set("rdb-version-check", "relaxed")
        assert run(tmp_path, source, standalone.address)[0] == 0
        check(client(standalone.address), expires)
