"""Time to back up and to restore a dataset, without Kubernetes.

The product runs the code of the Jobs, with a directory as the storage. The baselines are `valkey-cli --rdb`, and
`valkey-cli --pipe` with a file of the commands that produce the same data.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from dev.local.toolchain.servers import cli
from tests.dataplane.servers import NEWEST, PORT, VERSIONS, Server
from tests.integration.restore.harness import PASSWORD, JobPod, info, running, scratch_server, source, store_backup
from valkeyctl.backup.connection import encode
from valkeyctl.dataplane.info import key_count

BACKUP_RATIO, RESTORE_RATIO = 2.0, 1.0
CLI_TIMEOUT_S = 1800.0
#: The command that writes a key of a size in bytes. Only random strings bypass the scratch server in a restore.
VALUES: dict[str, Callable[[str, int], Sequence[str | bytes]]] = {
    "random": lambda key, size: ("SET", key, os.urandom(size)),
    "compressible": lambda key, size: ("SET", key, os.urandom(size // 4) * 4),
    "hashes": lambda key, size: ("HSET", key, *(os.urandom(32) for _ in range(size // 64 * 2))),
}


@dataclass(frozen=True)
class Sample:
    """One run with `keys` values of `size` bytes. `import_s` is the time to copy them from the running server."""

    version: str
    keys: int
    size: int
    backup_s: float
    cli_rdb_s: float
    restore_s: float
    import_s: float
    cli_pipe_s: float
    core_ms: float


def measure(version: str, keys: int, size: int, directory: Path, values: str) -> Sample:
    """Time each method once, with its files in `directory`. Raises RuntimeError if a server lacks keys afterward."""
    pod = JobPod(directory)
    commands = directory / "commands.resp"
    _write_commands(commands, keys, size, values)
    with running(version) as origin:
        cli_pipe_s = _timed(lambda: _cli(origin.first, "--pipe", stdin=commands))
        _require_keys(origin.first, keys)
        commands.unlink()
        cli_rdb_s = _timed(lambda: _cli(origin.first, "--rdb", str(directory / "cli.rdb")))
        (directory / "cli.rdb").unlink()
        backup_s = _timed(lambda: store_backup(origin, pod.storage))
        with running(version) as target:
            import_s = _timed(lambda: pod.run("restore", *source(origin), into=target).result)
            _require_keys(target.first, keys)
    with running(version) as target, scratch_server(version) as scratch:
        restore_s = _timed(lambda: pod.run("restore", "--backup", "latest", into=target, scratch=scratch).result)
        _require_keys(target.first, keys)
    return Sample(version, keys, size, backup_s, cli_rdb_s, restore_s, import_s, cli_pipe_s, core_ms())


def _write_commands(path: Path, keys: int, size: int, values: str) -> None:
    with path.open("wb") as file:
        file.writelines(encode(VALUES[values](f"key:{number}", size)) for number in range(keys))
        # Otherwise the kernel would write the file to disk during a measurement.
        file.flush()
        os.fsync(file.fileno())


def _cli(server: Server, *arguments: str, stdin: Path = Path(os.devnull)) -> None:
    command = [str(cli()), "-h", server.address, "-p", str(PORT), *arguments]
    with stdin.open("rb") as file:
        environment = {**os.environ, "REDISCLI_AUTH": PASSWORD}
        subprocess.run(command, stdin=file, env=environment, capture_output=True, check=True, timeout=CLI_TIMEOUT_S)


def _timed(action: Callable[[], object]) -> float:
    started = time.monotonic()
    action()
    return round(time.monotonic() - started, 3)


def _require_keys(server: Server, keys: int) -> None:
    if (found := key_count(info(server))) != keys:
        raise RuntimeError(f"the server has {found} of {keys} keys")


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    rdb = [sample.cli_rdb_s for sample in samples]
    pipe = [sample.cli_pipe_s for sample in samples]
    return [
        Row("backup", "s", [sample.backup_s for sample in samples], rdb, max_ratio=BACKUP_RATIO),
        Row("restore", "s", [sample.restore_s for sample in samples], pipe, max_ratio=RESTORE_RATIO),
        Row("import from a server", "s", [sample.import_s for sample in samples], pipe),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("backup", __doc__)
    parser.add_argument("--megabytes", type=int, default=1000, help="size of all values (default: %(default)s)")
    parser.add_argument("--size", type=int, default=1024, help="bytes per value (default: %(default)s)")
    parser.add_argument("--version", choices=VERSIONS, default=NEWEST)
    parser.add_argument("--values", choices=VALUES, default="random", help="kind of values (default: %(default)s)")
    arguments = parser.parse_args()
    cli()  # The first call downloads it, which must not be timed.
    keys = arguments.megabytes * 1_000_000 // arguments.size
    samples = list[Sample]()
    for _ in range(arguments.runs):
        with tempfile.TemporaryDirectory() as directory:
            samples.append(measure(arguments.version, keys, arguments.size, Path(directory), arguments.values))
        print_sample(samples[-1])
    if arguments.keep:
        save("backup", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
