"""Creation of a replication group with kubectl and valkey-cli: the baseline of `dev.bench.replication`."""

import time
from typing import Any

from dev.bench.baseline.common import PORT, TIMEOUT_S, Manifests, apply, check_deadline, wait_for_pods
from tests.e2e.harness import probe, replication_probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE

_MONITOR_SCRIPT = """
password=$(cat /etc/valkey-sentinel/_operator)
export REDISCLI_AUTH="$password" VALKEYCLI_AUTH="$password"
cli() { timeout 5 valkey-cli -e -p 26379 --user _operator "$@"; }
until cli SENTINEL MYID; do sleep 0.1; done
cli SENTINEL MONITOR NAME HOST 6379 2
cli SENTINEL SET NAME auth-user _sentinel auth-pass "$(cat /etc/valkey-sentinel/_sentinel)"
cli SENTINEL SET NAME down-after-milliseconds 2000
"""


def create(kube: Kube, namespace: str, manifests: Manifests, replicas: int, sentinels: int) -> float:
    """Apply the manifests to an existing namespace, then run `REPLICAOF` and `SENTINEL MONITOR`.

    Returns the seconds until the test harness's probe finds the group healthy.
    """
    started = time.monotonic()
    apply(namespace, [_without_lease_failover(manifest) for manifest in manifests])
    wait_for_pods(kube, namespace, replicas + 1 + sentinels, started)
    primary_host = f"{INSTANCE}-s0-0.{INSTANCE}-headless.{namespace}.svc"
    for ordinal in range(replicas + 1):
        command = f"REPLICAOF {primary_host} {PORT}" if ordinal else "REPLICAOF NO ONE"
        _run_with_retry(kube, namespace, f"{INSTANCE}-s0-{ordinal}", command, started)
    script = _MONITOR_SCRIPT.replace("NAME", f"{namespace}.{INSTANCE}").replace("HOST", primary_host)
    for ordinal in range(sentinels):
        pod = f"{INSTANCE}-sentinel-{ordinal}"
        done = kube.execute_with_retry(namespace, pod, ["sh", "-c", script], container="sentinel")
        if done.code:
            raise RuntimeError(f"cannot configure the Sentinel in {pod}: {done.out}{done.err}")
    while faults := _faults(kube, namespace, replicas, sentinels):
        check_deadline(started, f"a healthy replication group: {faults}")
        time.sleep(0.1)
    return time.monotonic() - started


def _faults(kube: Kube, namespace: str, replicas: int, sentinels: int) -> list[str]:
    """Return the probe's faults, except those of the `rw` and `ro` EndpointSlices, which only the agents maintain."""
    try:
        observed = replication_probe.observe(kube, namespace, INSTANCE, monitored=sentinels > 0)
    except probe.NoResponseError as error:
        return [str(error)]
    faults = replication_probe.faults(observed, INSTANCE, replicas, sentinels)
    return [fault for fault in faults if not fault.startswith(replication_probe.ENDPOINTS_FAULT)]


def _without_lease_failover(manifest: dict[str, Any]) -> dict[str, Any]:
    """Remove, in place, the environment variable that makes the agents elect a primary."""
    if manifest["kind"] == "StatefulSet":
        pod = manifest["spec"]["template"]["spec"]
        for container in [*pod.get("initContainers", []), *pod["containers"]]:
            container["env"] = [var for var in container.get("env", []) if var["name"] != "VALKEY_AUTOMATIC_FAILOVER"]
    return manifest


def _run_with_retry(kube: Kube, namespace: str, pod: str, command: str, started: float) -> None:
    """Run a Valkey command. Retry on failure, because a server accepts connections shortly after its Pod runs."""
    while True:
        try:
            probe.command(kube, namespace, pod, command)
        except AssertionError:
            if time.monotonic() - started > TIMEOUT_S:
                raise
            time.sleep(0.2)
        else:
            return
