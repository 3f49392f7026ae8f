"""Simulated Pods whose servers have the component's directives and a real cgroup limit, and a load for them."""

import os
import threading
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import pytest

from dev.local.cluster.cgroups import ROOT
from tests.agent.group_pods import FIRST, GroupPod
from tests.agent.pods import PASSWORD, Pod, Pods
from tests.dataplane.servers import PORT
from tests.support.specs import IN_MEMORY
from tests.support.timeouts import wait_until
from valkey_components import ClusterArgs, ReplicaArgs
from valkey_components.config.forkless import forkless_defaults
from valkey_components.config.render import live_file
from valkey_components.config.versions import image_of
from valkeyctl.backup.connection import Connection
from valkeyctl.dataplane.memory_budget import MIB
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.labels import MEMORY_LIMIT_VARIABLE

LIMIT, VALUE_BYTES, BATCH = 256 * MIB, 1000, 100
_IS_V2 = (ROOT / "cgroup.controllers").exists()
_SET = b"*3\r\n$3\r\nSET\r\n$11\r\n{k}%08d\r\n$%d\r\n%b\r\n"


@contextmanager
def limited_memory(**config: str) -> Generator[None]:
    """Give the Pods that start in the block a limit of 256Mi, and the directives of a cache with this `config`."""
    configure, environment = Pod.configure, cast("Any", Pod).environment.fget
    created: list[Path] = []

    def configure_with_limit(pod: Pod, settings: Any) -> None:
        forkless = forkless_defaults(image_of(pod.line), config)
        configure(pod, {**settings, **forkless, "repl-timeout": "60", "bind-source-addr": pod.address})
        args = ReplicaArgs if isinstance(pod, GroupPod) else ClusterArgs
        spec: dict[str, Any] = {"version": pod.line, "config": {"maxmemory-policy": "allkeys-lru", **config}}
        if args is ReplicaArgs:
            spec["minReplicasToWrite"] = 0
        if "appendonly" in config:
            spec["persistence"] = {"size": "2Gi"}
        (pod.folder / "config" / "live.conf").write_text(live_file(args.model_validate(IN_MEMORY | spec)))
        cgroup = _cgroup(pod)
        cgroup.mkdir(exist_ok=True)
        created.append(cgroup)
        (cgroup / ("memory.max" if _IS_V2 else "memory.limit_in_bytes")).write_text(str(LIMIT))
        (pod.folder / "memory").unlink(missing_ok=True)
        (pod.folder / "memory").symlink_to(cgroup)

    def variables(pod: Pod) -> dict[str, str]:
        mount = _cgroup(pod) if _IS_V2 else pod.folder
        return environment(pod) | {"VALKEY_CGROUP": str(mount), MEMORY_LIMIT_VARIABLE: str(LIMIT)}

    def joining(prefix: Any) -> property:
        script = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
        return property(lambda pod: ("sh", "-c", script, str(_cgroup(pod)), *prefix.fget(pod)))

    def remove_cgroups() -> bool:
        for cgroup in created:
            with suppress(OSError):  # Its processes are still exiting.
                cgroup.rmdir()
        return not any(cgroup.exists() for cgroup in created)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Pod, "configure", configure_with_limit)
        patch.setattr(Pod, "environment", property(variables))
        for kind in (Pod, GroupPod):
            patch.setattr(kind, "server_prefix", joining(kind.server_prefix))
        try:
            yield
        finally:
            wait_until(remove_cgroups)


def _cgroup(pod: Pod) -> Path:
    return (ROOT if _IS_V2 else ROOT / "memory") / f"valkey-test-{pod.address}"


def stats(pods: Pods, member: Member = FIRST) -> dict[str, Any]:
    """Return the fields of a server's `INFO`."""
    with pods.client(member) as client:
        return cast("dict[str, Any]", client.info())


def connect(pods: Pods) -> Connection:
    """Return a connection to s0-0 as an application."""
    server = Connection.open("s0-0", pods.pods[FIRST].address, PORT, tls=None, server_name="", remedy="")
    server.call(("AUTH", PASSWORD))
    return server


def fill(pods: Pods, keys: int) -> None:
    """Write incompressible values of 1 kB to s0-0, no faster than its replicas follow."""
    with connect(pods) as server:
        for first in range(0, keys, 5000):
            write(server, list(range(first, first + 5000)))
            server.call(("WAIT", int(server.info()["connected_slaves"]), 10_000))


def write(server: Connection, numbers: list[int], value_bytes: int = VALUE_BYTES) -> None:
    """Write the keys with these numbers in one pipeline."""
    value = os.urandom(value_bytes)
    server.send(b"".join([_SET % (number, value_bytes, value) for number in numbers]))
    server.expect_ok(len(numbers))


@dataclass
class Waits:
    """The seconds for which each batch of writes waited for its replies, and the time at which it was sent."""

    seconds: list[float] = field(default_factory=list[float])
    sent_at: list[float] = field(default_factory=list[float])

    @property
    def worst_minute_s(self) -> float:
        """Return the most seconds of any minute that were spent in waits of more than 0.2 s."""
        stalls = [(at, seconds) for at, seconds in zip(self.sent_at, self.seconds, strict=True) if seconds > 0.2]
        minutes = (
            [min(seconds, first + 60 - at) for at, seconds in stalls if 0 <= at - first < 60] for first, _ in stalls
        )
        return max(map(sum, minutes), default=0.0)

    def __str__(self) -> str:
        return f"{len(self.seconds) * BATCH} writes; stalls: {[round(one, 2) for one in self.seconds if one > 0.5]}"


@contextmanager
def writing(pods: Pods, rate: int, keys: int) -> Generator[Waits]:
    """Write `rate` values a second to s0-0 during the block, scattered over `keys` keys. Fails if a write does."""
    waits, done = Waits(), threading.Event()

    def write_batches() -> None:
        with connect(pods) as server:
            for first in range(0, 600 * rate, BATCH):
                started = time.monotonic()
                write(server, [number * 7919 % keys for number in range(first, first + BATCH)])
                waits.seconds.append(time.monotonic() - started)
                waits.sent_at.append(started)
                if done.wait(BATCH / rate - waits.seconds[-1]):
                    return

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write_batches)
        try:
            yield waits
        finally:
            done.set()
            pool.shutdown()
            print(waits, *(line for line in pods.logs().splitlines() if "memory:" in line), sep="\n")  # noqa: T201
        writer.result()
