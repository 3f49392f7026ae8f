"""Generator of `dataplane/directives/catalog.json`, the directives of each supported Valkey minor version.

Run `python -m dev.tools.generate_catalog` after adding a version to `RELEASES`. A test checks that the file is current.
A version without a package needs `LOCAL_VALKEY_BIN`.

All data comes from real servers, not from documentation. A server that is started with an invalid value reports the
directive's type, range or choices. A running server rejects `CONFIG SET` for a directive that needs a restart, even if
the value is unchanged.
"""

import contextlib
import json
import re
import subprocess
import tempfile
from collections.abc import Generator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import valkey

from dev.local.toolchain import host_tools, servers
from valkey_components.config.versions import RELEASES
from valkeyctl.dataplane.settings import FORKLESS_POLICY
from valkeyctl.dataplane.wait import Poll

TARGET = Path(__file__).parents[2] / "components" / "valkeyctl" / "dataplane" / "directives" / "catalog.json"

# A server exits at the first invalid line. This directive follows every probe, so that the server never starts.
_INVALID_DIRECTIVE = "no-such-setting-at-all"
# `running` sets these on the command line, so their values are not defaults.
_SET_AT_START = frozenset({"port", "unixsocket", "dir"})
# Whether the server accepts a value depends on a directive that needs a restart, so both change together.
_TREATED_AS_START_ONLY = frozenset({FORKLESS_POLICY})
#: The directives that keep their kind from before Valkey 9.2.
_EARLIER_KINDS = {
    # The agents could not read the replication offset of a file that is compressed as a whole.
    "rdbcompression": "bool",
    # They also accept units now, but the kind `memory` would reject the -1 that turns them off.
    **dict.fromkeys(("commandlog-reply-larger-than", "commandlog-request-larger-than"), "int -1 9223372036854775807"),
}
_INT64_MIN, _INT64_MAX = "-9223372036854775808", "9223372036854775807"


@dataclass(frozen=True)
class VersionCatalog:
    """The directives of one minor version. `dataplane.directives.catalog` describes the three fields."""

    kinds: Mapping[str, str]
    start_only: frozenset[str]
    defaults: Mapping[str, str]


def probe(version: str) -> VersionCatalog:
    """Query the server of a minor version, such as "9.1", for its directives."""
    # A server on PATH may be another patch release than the packaged one.
    selected = host_tools.selected_valkey()
    binary = servers.binary(version) if selected and selected.minor == version else servers.fetched(version)
    with tempfile.TemporaryDirectory() as folder, running(binary, folder) as client:
        values = cast("dict[str, str]", client.config_get("*"))
        start_only = frozenset(name for name, value in values.items() if not _can_be_set(client, name, value))
        kinds = {name: _EARLIER_KINDS.get(name) or _kind(binary, folder, name) for name in values}
    start_only |= _TREATED_AS_START_ONLY.intersection(values)
    defaults = {name: value for name, value in values.items() if name not in start_only | _SET_AT_START}
    return VersionCatalog(kinds, start_only, defaults)


def render(catalogs: Mapping[str, VersionCatalog]) -> str:
    """Return the contents of `catalog.json` for a map of minor version to catalog. The output is deterministic."""
    document = {
        version: {"kinds": dict(one.kinds), "startOnly": sorted(one.start_only), "defaults": dict(one.defaults)}
        for version, one in catalogs.items()
    }
    return json.dumps(document, indent=2, sort_keys=True) + "\n"


@contextlib.contextmanager
def running(binary: Path, folder: str) -> Generator[valkey.Valkey]:
    """Run a server with its default configuration on a Unix socket in `folder`, and yield a client."""
    socket = str(Path(folder) / "s")
    process = subprocess.Popen(
        [str(binary), "--port", "0", "--unixsocket", socket, "--dir", folder], stdout=subprocess.DEVNULL
    )
    try:
        with valkey.Valkey(unix_socket_path=socket, decode_responses=True) as client:
            _wait_until_ready(client)
            yield client
    finally:
        process.kill()
        process.wait(10)


def _wait_until_ready(client: valkey.Valkey) -> None:
    """Retry PING for up to 30 seconds. The socket file exists shortly before the server listens on it."""
    for _ in Poll("the server to respond", 30, 0.02):
        with suppress(valkey.ConnectionError):
            client.ping()
            return
    raise TimeoutError("the server did not respond to PING")


def _can_be_set(client: valkey.Valkey, name: str, value: str) -> bool:
    """Return whether a running server accepts `CONFIG SET` for a directive."""
    try:
        client.execute_command("CONFIG", "SET", name, value)
    except valkey.ResponseError:
        return False
    return True


def _kind(binary: Path, folder: str, name: str) -> str:
    """Derive the kind of a directive from the server's error for an invalid value."""
    error = _startup_error(binary, folder, name, "~")
    if error is None:
        return "text"
    if choices := re.search(r"must be one of the following: (.+)", error):
        return "enum " + " ".join(choices[1].split(", "))
    if "integer" in error:
        return "int " + " ".join(_range(binary, folder, name, _INT64_MIN, _INT64_MAX))
    if "memory value" in error:
        return " ".join(["memory", *_range(binary, folder, name, "0", "1")])
    kinds = {"'yes' or 'no'": "bool", "memory or percent": "memory-or-percent"}
    return next((kind for text, kind in kinds.items() if text in error), "special")


def _range(binary: Path, folder: str, name: str, *values: str) -> tuple[str, ...]:
    """Return the minimum and maximum that the server reports for one of `values`, or () if it reports none."""
    for value in values:
        error = _startup_error(binary, folder, name, value) or ""
        if found := re.search(r"between (-?\d+) and (-?\d+) inclusive", error):
            return found[1], found[2]
    return ()


def _startup_error(binary: Path, folder: str, name: str, value: str) -> str | None:
    """Return the server's error for a directive with this value in its config file, or None if it is valid."""
    result = subprocess.run(
        [str(binary), "-"],
        input=f'{name} "{value}"\n{_INVALID_DIRECTIVE} x\n',
        capture_output=True,
        text=True,
        timeout=20,
        check=False,
        cwd=folder,
    )
    lines = (result.stdout + result.stderr).splitlines()
    quoted = next(index for index, line in enumerate(lines) if line.startswith(">>>"))
    return None if _INVALID_DIRECTIVE in lines[quoted] else lines[quoted + 1]


if __name__ == "__main__":
    TARGET.write_text(render({version: probe(version) for version in RELEASES}), encoding="utf-8")
