"""A move from a file on the user's machine: the upload, a rehearsal, and the same spec on the day of the move."""

import gzip
import os
import re

import yaml

from tests.dataplane.servers import NEWEST
from tests.e2e.harness import direct, replication
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys import steps
from tests.integration.restore.harness import Servers, running, save, store_backup
from tests.support.consent import printed_code

SPEC = replication.small(replication.REPLICA, replicas=0, persistence=steps.RETAINED_VOLUMES)


def keys_in(kube: Kube, stack: Stack) -> int:
    with direct.connect(kube.get("pods", stack.namespace, f"{INSTANCE}-s0-0") or {}) as server:
        return int(server.execute("DBSIZE"))


def write(origin: Servers, keys: int) -> None:
    origin.write(*(("SET", number, os.urandom(5000)) for number in range(keys)))


def test_uploads_are_restored_and_a_rehearsal_is_not_taken_for_the_move(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=SPEC)
    file = sandbox.folder / "prod dump (1).rdb.gz"
    with running(NEWEST) as origin:
        write(origin, 100)
        file.write_bytes(gzip.compress(save(origin.first, sandbox.folder / "plain").read_bytes()))
        write(origin, 1000)
        store_backup(origin, sandbox.folder / "downloads")

    assert kube.namespace(stack.namespace) is None
    rehearsal = yaml.safe_load(stack.valkeyctl("backup", "upload", str(file), "-n", stack.namespace, "--yes"))
    labels = (kube.namespace(stack.namespace) or {})["metadata"]["labels"]
    assert labels["pod-security.kubernetes.io/enforce"] == "restricted"
    stack.change(INSTANCE, SPEC | rehearsal)
    assert re.search(r"restored 100 keys from pvc://\S+/dump.rdb, written at 20", stack.up().output)
    assert keys_in(kube, stack) == 100
    kube.delete("persistentvolumeclaims", stack.namespace, rehearsal["bootstrap"]["rdb"]["pvc"]["claimName"])
    stack.run("preview", "--expect-no-changes")
    stack.destroy()

    folder = str(sandbox.folder / "downloads")
    bootstrap = yaml.safe_load(stack.valkeyctl("backup", "upload", folder, "-n", stack.namespace, "--yes"))["bootstrap"]
    stack.change(INSTANCE, SPEC | {"bootstrap": bootstrap})
    steps.assert_refused(stack.up(expect=None), f"delete pvc data-{INSTANCE}-s0-0", "inPlace")

    stack.merge(INSTANCE, bootstrap=bootstrap | {"inPlace": {"token": "move", "backupFirst": False}})
    preview = stack.run("preview", expect=None)
    steps.assert_refused(preview, "DATA LOSS: discard all data")
    stack.merge(INSTANCE, allowDataLoss=printed_code(preview.output))
    stack.up()
    assert keys_in(kube, stack) == 1000
