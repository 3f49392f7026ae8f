"""The time of everyday commands at a usual size, which is their baseline, and at ten times that size.

With `--keep`, this release's saved samples of other commands are kept.
"""

import json
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from tempfile import TemporaryDirectory
from typing import Any

from dev.bench.download import create_backup
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, print_sample, save, saved_samples
from dev.bench.table import Row, report
from tests.e2e.harness import replication
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.s3 import s3_server
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

GROWTH = 10
BACKUPS = 7
MEGABYTES = 30
INSTANCES = 3
SHARDS = 3
CERTIFICATES = 3
TIMEOUT_S = 900.0
PACK_OPTIONS = ("--policy-pack", "policies", "--policy-pack-config", "policies/profiles/dev.json")


@dataclass(frozen=True)
class Sample:
    """The seconds of one command, at `scale` times the usual size."""

    command: str
    scale: int
    seconds: float


def time_command(stack: Stack, *arguments: str) -> float:
    """Run `valkeyctl` in the stack's namespace, and return its seconds. Raises PulumiError if it fails."""
    started = time.monotonic()
    stack.valkeyctl(*arguments, "-n", stack.namespace, timeout_s=TIMEOUT_S)
    return round(time.monotonic() - started, 2)


def measure_backups(sandbox: Sandbox) -> Iterator[Sample]:
    """Time `backup list` with more and more backups in a bucket, and other commands with a larger and larger one."""
    sandbox.kube.create_namespace(sandbox.namespace)
    with s3_server(sandbox) as s3:
        s3.grant(sandbox.namespace)
        spec = replication.small(
            replication.REPLICA,
            replicas=0,
            config={"rdbcompression": "no"},
            resources={"limits": {"memory": f"{3 * GROWTH * MEGABYTES}Mi"}},
            backup={"schedule": "never", "destination": s3.destination(path="bench")},
        )
        stack = sandbox.stack(config=spec)
        stack.up(timeout_s=TIMEOUT_S)
        first = json.loads(stack.valkeyctl("backup", "create", INSTANCE, "-n", stack.namespace, "--json"))["name"]
        for scale in (1, GROWTH):
            s3.shell(f"cd bench && for n in $(seq 2 {scale * BACKUPS}); do cp -rT {first} copy$n; done")
            yield Sample("backup list", scale, time_command(stack, "backup", "list", INSTANCE))
        s3.shell("rm -r bench/copy*")
        for scale in (1, GROWTH):
            name = create_backup(sandbox.kube, stack, scale * MEGABYTES)
            yield Sample("backup verify", scale, time_command(stack, "backup", "verify", INSTANCE, name))
            with TemporaryDirectory() as folder:
                time_command(stack, "backup", "download", INSTANCE, name, "--to", folder)
                seconds = time_command(stack, "backup", "upload", f"{folder}/{name}", "--yes")
            yield Sample("backup upload", scale, seconds)


def measure_certificates(sandbox: Sandbox) -> Iterator[Sample]:
    """Time the rotation of a generated CA, and a preview, with more members and more client certificates."""
    stack = sandbox.stack()
    for rotation, scale in enumerate((1, GROWTH)):
        stack.configure({INSTANCE: _with_certificates(scale, rotation)})
        stack.up(timeout_s=TIMEOUT_S)
        yield Sample("preview with certificates", scale, round(stack.run("preview", timeout_s=TIMEOUT_S).seconds, 2))
        stack.configure({INSTANCE: _with_certificates(scale, rotation + 1)})
        yield Sample("rotation of the CA", scale, round(stack.up(timeout_s=TIMEOUT_S).seconds, 2))


def _with_certificates(scale: int, rotation: int) -> dict[str, Any]:
    tls = {
        "certificate": {"generate": {"rotateCa": f"rotation-{rotation}", "overlapSeconds": 0}},
        "clientAuth": {"mode": "required", "certificateUser": "CN"},
    }
    user = {"certificate": True, "connectionSecret": {}, "commands": {"allow": ["@connection"]}}
    users = [{"name": f"app{number}", **user} for number in range(scale * CERTIFICATES)]
    return small(shards=scale, replicas=0, allowFewShards=True, networking={"tls": tls}, users=users)


def measure_top(sandbox: Sandbox) -> Iterator[Sample]:
    """Time `top` for a cluster without replicas, before and after a scale-out."""
    stack = sandbox.stack()
    for scale in (1, GROWTH):
        stack.configure({INSTANCE: small(shards=scale * SHARDS, replicas=0)})
        stack.up(timeout_s=TIMEOUT_S)
        yield Sample("top", scale, time_command(stack, "top", INSTANCE))


def _configure_instances(stack: Stack, scale: int) -> None:
    spec = replication.small(replication.REPLICA, replicas=0)
    stack.configure({f"cache{number}": spec for number in range(scale * INSTANCES)})


def measure_status(sandbox: Sandbox) -> Iterator[Sample]:
    """Time `status` for a namespace of single servers."""
    stack = sandbox.stack()
    for scale in (1, GROWTH):
        _configure_instances(stack, scale)
        stack.up(timeout_s=TIMEOUT_S)
        yield Sample("status", scale, time_command(stack, "status"))


def measure_policies(sandbox: Sandbox) -> Iterator[Sample]:
    """Time the preview of new instances without the policy pack, and with it."""
    stack = sandbox.stack()
    shutil.copytree(CHECKOUT / "policies", stack.project / "policies")
    for scale in (1, GROWTH):
        _configure_instances(stack, scale)
        for command, options in (("preview", ()), ("preview with the policy pack", PACK_OPTIONS)):
            yield Sample(command, scale, round(stack.run("preview", *options, timeout_s=TIMEOUT_S).seconds, 2))


SCENARIOS: dict[str, Callable[[Sandbox], Iterator[Sample]]] = {
    "backups": measure_backups,
    "certificates": measure_certificates,
    "top": measure_top,
    "status": measure_status,
    "policies": measure_policies,
}


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples. They have no targets."""

    def seconds(command: str, scale: int) -> list[float]:
        return [sample.seconds for sample in samples if (sample.command, sample.scale) == (command, scale)]

    commands = dict.fromkeys(sample.command for sample in samples)
    return [Row(command, "s", seconds(command, GROWTH), seconds(command, 1)) for command in commands]


def main() -> int:
    """Run the benchmark."""
    parser = argument_parser("commands", __doc__)
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS), help="run these scenarios")
    arguments = parser.parse_args()
    samples = list[Sample]()
    for name in arguments.only * arguments.runs:
        with temporary_sandbox(Kube(), name) as sandbox:
            for sample in SCENARIOS[name](sandbox):
                samples.append(sample)
                print_sample(sample)
    if arguments.keep:
        measured = {sample.command for sample in samples}
        others = [one for one in saved_samples("commands", Sample) if one.command not in measured]
        save("commands", [*others, *samples])
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
