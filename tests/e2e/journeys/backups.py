"""Journey steps for the backup before an upgrade, and for the commands that show it."""

import json
import re
from typing import Any

from tests.e2e.harness.deployment import Instance
from tests.e2e.harness.environment import VERSION
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Result
from tests.e2e.harness.scraping import AGENT_PORT, Scraper
from tests.e2e.journeys import commands, steps
from valkeyctl.kube.records.status import LastBackup
from valkeyctl.operations.steps.namespaces import RESTRICTED

CLAIM = "backups"
SPEC = {"schedule": "never", "destination": {"pvc": {"claimName": CLAIM}}}


def create_volume(kube: Kube, namespace: str, size: str = "64Mi") -> None:
    """Create the PVC of `SPEC`, and its namespace if that is missing."""
    if kube.namespace(namespace) is None:
        kube.create_namespace(namespace, **RESTRICTED)
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
    kube.create("persistentvolumeclaims", namespace, {"metadata": {"name": CLAIM}, "spec": spec})


def assert_taken_before_upgrade(instance: Instance, upgrade: Result, *, min_keys: int, earlier_backups: int) -> None:
    """Check that an upgrade from 8.1 took one backup, which the commands and the metric all show."""
    stack = instance.stack

    def run(command: str, *options: str) -> dict[str, Any]:
        return json.loads(stack.valkeyctl("backup", command, instance.name, "-n", stack.namespace, "--json", *options))

    assert f"to do: take a backup before any Pod changes to Valkey {VERSION}" in upgrade.output
    (name,) = set(re.findall(r"created backup (\S+):", upgrade.output))

    *earlier, backup = run("list")["backups"]
    assert (len(earlier), backup["name"]) == (earlier_backups, name)
    assert backup["version"].startswith("8.1."), "no server was upgraded before the backup"
    assert backup["finishedAt"][:19] <= min(pod["metadata"]["creationTimestamp"] for pod in instance.pods().values())

    verified = run("verify")
    assert (verified["backup"], len(verified["shards"])) == (name, backup["shards"])
    assert verified["keys"] >= min_keys

    run("download", "--to", str(stack.project / "downloads"))
    files = (stack.project / "downloads" / name).glob("*.rdb")
    assert sum(file.stat().st_size for file in files) == backup["sizeBytes"]

    status = commands.status(stack, instance.name)["backup"]
    assert (status["name"], status["time"], status["problem"]) == (name, backup["startedAt"], "")
    assert status["verified"]["name"] == name
    scraper, pod = Scraper(instance.kube, stack.namespace, instance.client.name), next(iter(instance.pods().values()))
    expected = [LastBackup(name, backup["startedAt"]).timestamp]
    eventually(
        "the agent reports the time of the backup",
        lambda: scraper.scrape(pod, AGENT_PORT).values("valkey_agent_last_backup_timestamp_seconds") == expected,
        timeout_s=steps.TIMEOUT_S,
    )
