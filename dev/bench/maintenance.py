"""The time of backup commands and certificates at a usual size, which is their baseline, and at ten times that."""

import json
import sys
from collections.abc import Iterator
from tempfile import TemporaryDirectory
from typing import Any

from dev.bench.commands import GROWTH, TIMEOUT_S, Sample, rows, run, time_command
from dev.bench.download import create_backup
from tests.e2e.harness import replication
from tests.e2e.harness.s3 import s3_server
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

__all__ = ["Sample", "rows"]  # For `summary`.

BACKUPS = 7
MEGABYTES = 30
CERTIFICATES = 3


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


if __name__ == "__main__":
    sys.exit(run("maintenance", __doc__, {"backups": measure_backups, "certificates": measure_certificates}))
