"""The Job of `bootstrap.source.follow` from one server into a cluster of three shards, without Kubernetes.

It measures the first copy beside `valkey-cli --cluster import`, the slowest reply of the source, and the backlog and
memory of the Job under 10,000 writes a second. `cutover` measures the write gap with a real `pulumi up`.
"""

import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import valkey

from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from dev.local.toolchain.servers import cli
from tests.dataplane.servers import NEWEST, PORT
from tests.integration.restore.following import FollowJob
from tests.integration.restore.harness import PASSWORD, JobPod, Servers, running, source
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.backup.connection import Connection, encode
from valkeyctl.kube.records.follow import Goal

SHARDS = 3
VALUE_BYTES = 100
RATE = 10_000
BATCH = 100
TIMEOUT_S = 900.0
IMPORT_RATIO = 0.5
MAX_EXTRA_MS = 10.0


@dataclass(frozen=True)
class Sample:
    """One run. The slowest replies are those under the load, with and without the Job, and during the first copy."""

    keys: int
    copy_s: float
    cli_import_s: float
    writes_per_s: int
    backlog_keys: int
    lag_s: float
    memory_growth_mb: float
    slowest_ms: float
    slowest_in_copy_ms: float
    slowest_alone_ms: float
    verified_after_s: float
    core_ms: float


def connect(servers: Servers) -> Connection:
    """Return a connection to the first server."""
    connection = Connection.open("the source", servers.first.address, PORT, tls=None, server_name="", remedy="")
    connection.call(("AUTH", PASSWORD))
    return connection


def generate_load(origin: Servers, keys: int, seconds: float) -> tuple[int, float]:
    """Overwrite random keys at `RATE`. Return the rate that was reached, and the slowest batch in milliseconds."""
    slowest_s = 0.0
    batches = round(seconds * RATE / BATCH)
    with connect(origin) as server:
        started = time.monotonic()
        for number in range(batches):
            value = random.randbytes(VALUE_BYTES)  # noqa: S311 - test data
            names = random.choices(range(keys), k=BATCH)  # noqa: S311 - test data
            commands = b"".join(encode(("SET", f"key:{name}", value)) for name in names)
            time.sleep(max(0.0, started + number * BATCH / RATE - time.monotonic()))
            sent = time.monotonic()
            server.send(commands)
            server.expect_ok(BATCH)
            slowest_s = max(slowest_s, time.monotonic() - sent)
    return round(batches * BATCH / (time.monotonic() - started)), round(slowest_s * 1000, 1)


def slowest_ping_ms(origin: Servers, is_done: Callable[[], object]) -> float:
    """Return the slowest reply to a `PING` every 2 ms."""
    slowest_s = 0.0
    with connect(origin) as server:
        while not is_done():
            for _ in range(25):
                sent = time.monotonic()
                server.call(("PING",))
                slowest_s = max(slowest_s, time.monotonic() - sent)
                time.sleep(0.002)
    return round(slowest_s * 1000, 1)


def import_with_cli(origin: Servers, keys: int) -> float:
    """Return the seconds that `valkey-cli --cluster import` takes."""
    with running(NEWEST, SHARDS) as target:
        # The tool cannot pass the tests' password, which has a space, to `MIGRATE`.
        target.on_all(("ACL", "SETUSER", "default", "nopass"))
        addresses = (f"{target.first.address}:{PORT}", "--cluster-from", f"{origin.first.address}:{PORT}")
        command = [str(cli()), "--cluster", "import", *addresses, "--cluster-copy", "--cluster-from-pass", PASSWORD]
        started = time.monotonic()
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT_S)
        seconds = time.monotonic() - started
        if sum(cast("int", valkey.Valkey(server.address, PORT).dbsize()) for server in target.primaries) != keys:
            raise RuntimeError("valkey-cli has not imported all keys")
    return round(seconds, 2)


def resident_mb(job: FollowJob) -> float:
    """Return the resident memory of the Job's process."""
    pages = Path(f"/proc/{job.process and job.process.pid}/statm").read_text().split()[1]
    return int(pages) * 4096 / 1e6


def measure(keys: int, load_s: float, directory: Path) -> Sample:
    """Measure one run. Raises RuntimeError if the copy differs from the source afterward."""
    with running(NEWEST) as origin, closing(FakeApi()) as fake:
        origin.on_all(("DEBUG", "POPULATE", keys, "key", VALUE_BYTES))
        cli_import_s = import_with_cli(origin, keys)
        _, alone_ms = generate_load(origin, keys, load_s)
        with running(NEWEST, SHARDS) as target, ThreadPoolExecutor() as threads:
            started = time.monotonic()
            with FollowJob(fake, JobPod(directory), source(origin), target, quiet_s=None) as job:
                request = job.request(Goal.CATCH_UP)
                in_copy_ms = slowest_ping_ms(origin, lambda: job.answer(request))
                copy_s = time.monotonic() - started
                request = job.request(Goal.VERIFY)
                load = threads.submit(generate_load, origin, keys, load_s)
                states = list[tuple[int, float, float]]()
                while not load.done():
                    time.sleep(1)
                    states.append((job.report.backlog, job.report.lag_s or 0, resident_mb(job)))
                rate, slowest_ms = load.result()
                origin.on_all(("SET", "key:0", "the last write"))
                written = time.monotonic()
                answer = job.await_answer(request, TIMEOUT_S)
                verified_after_s = time.monotonic() - written
                if answer.failure or job.passes != 1 or _digest(target) != _digest(origin):
                    raise RuntimeError(f"the copy differs from the source: {job.log.read_text()}")
    backlogs, lags, memory = zip(*states, strict=True)
    return Sample(
        keys=keys,
        copy_s=round(copy_s, 2),
        cli_import_s=cli_import_s,
        writes_per_s=rate,
        backlog_keys=max(backlogs),
        lag_s=round(max(lags), 2),
        memory_growth_mb=round(memory[-1] - memory[len(memory) // 4], 1),
        slowest_ms=slowest_ms,
        slowest_in_copy_ms=in_copy_ms,
        slowest_alone_ms=alone_ms,
        verified_after_s=round(verified_after_s, 2),
        core_ms=core_ms(),
    )


def _digest(servers: Servers) -> int:
    """Return a digest of all values that does not depend on their division into shards."""
    script = """
        local sum = 0
        for _, key in ipairs(redis.call('keys', '*')) do
            sum = (sum + tonumber(redis.sha1hex(key .. redis.call('get', key)):sub(1, 8), 16)) % 2^32
        end
        return sum"""
    return sum(servers.on_all(("EVAL", script, 0))) % 2**32


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""

    def column(name: str) -> list[float]:
        return [getattr(sample, name) for sample in samples]

    alone = column("slowest_alone_ms")
    return [
        Row("first copy", "s", column("copy_s"), column("cli_import_s"), max_ratio=IMPORT_RATIO),
        Row("slowest reply in the first copy", "ms", column("slowest_in_copy_ms"), alone, max_extra=MAX_EXTRA_MS),
        Row("slowest reply under load", "ms", column("slowest_ms"), alone, max_extra=MAX_EXTRA_MS),
        Row("writes a second", "", column("writes_per_s")),
        Row("largest backlog", "keys", column("backlog_keys"), at_most=RATE),
        Row("longest lag", "s", column("lag_s"), at_most=1),
        Row("growth of the Job's memory", "MB", column("memory_growth_mb"), at_most=5),
        Row("last write to verified copy", "s", column("verified_after_s")),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("follow", __doc__)
    parser.add_argument("--keys", type=int, default=200_000, help="number of keys (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=20, help="duration of the load (default: %(default)s)")
    arguments = parser.parse_args()
    cli()  # The first call downloads it, which must not be timed.
    samples = list[Sample]()
    for _ in range(arguments.runs):
        with tempfile.TemporaryDirectory() as directory:
            samples.append(measure(arguments.keys, arguments.seconds, Path(directory)))
        print_sample(samples[-1])
    if arguments.keep:
        save("follow", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
