"""Journey: docs/how-to/run-a-standby.md with two stacks that reach each other only through their load balancers.

East is a `failover` instance without volumes, and west a `replica` instance with volumes. Each has its own CA. In the
course of the journey, each is fenced and promoted.
"""

import base64
import json
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import pytest

from dev.local.cluster.cluster import current
from tests.e2e.harness import replication
from tests.e2e.harness.certificates import SECRET, TlsSecret
from tests.e2e.harness.client import service
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.program import Result
from tests.e2e.harness.replication import FAILOVER, RECOVERY_TIMEOUT_S, REPLICA, ReplicationGroup
from tests.e2e.harness.s3 import s3_server
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys.commands import status
from tests.e2e.journeys.steps import assert_refused
from tests.support.consent import printed_code

PASSWORD = "password-of-the-standby"  # noqa: S105 - only for the test servers
RW = service(f"{INSTANCE}-rw")
COMMON: dict[str, Any] = {
    "replicas": 1,
    "users": [{"name": "standby", "commands": {"allow": ["info", "psync", "replconf"]}}],
    "networking": {
        "tls": {"certificate": {"secretName": SECRET}},
        "access": {"type": "LoadBalancer"},
        "policy": {"egress": True},
    },
}


@dataclass
class Site:
    """One of the two instances. `address` is that of its `-rw` load balancer."""

    group: ReplicationGroup
    address: str

    def declare(self, other: Site, *, enabled: bool, token: str | None = None, **more: Any) -> None:
        standby = {
            "source": source_at(other.address),
            "enabled": enabled,
            **({"promotionToken": token} if token else {}),
        }
        self.group.stack.merge(INSTANCE, **{"standby": standby, "allowDataLoss": None, **more})

    def up(self) -> Result:
        return self.group.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def source(self) -> dict[str, Any]:
        return status(self.group.stack, INSTANCE)["source"]

    def recorded(self, key: str, suffix: str = "status") -> dict[str, Any]:
        config_map = self.group.kube.get("configmaps", self.group.namespace, f"{INSTANCE}-{suffix}") or {}
        return json.loads(config_map["data"][key])

    def await_writes(self, numbers: list[int]) -> None:
        eventually(
            "the writes arrive",
            lambda: self.source()["link"] == "up" and not self.group.client.lost(RW, numbers),
            timeout_s=RECOVERY_TIMEOUT_S,
            pause_s=1,
        )

    def full_syncs_begun(self) -> int:
        """Return how often the running servers have begun to receive a full sync through a relay."""
        logs = (self.group.sandbox.log_of(self.group.namespace, pod) for pod in self.group.pods())
        attempts = (part for log in logs for part in log.split("Connecting to PRIMARY ")[1:])
        return sum(part.startswith("127.0.0.1:") and "Full resync from" in part for part in attempts)


@dataclass
class Sites:
    """Both sites, and the writes that neither may lose."""

    east: Site
    west: Site
    written: list[int] = field(default_factory=list[int])


def source_at(address: str) -> dict[str, Any]:
    return {
        "host": address,
        "username": "standby",
        "passwordSecret": {"name": f"{INSTANCE}-users", "key": "source"},
        "tls": {"caSecret": {"name": "other-site"}, "serverName": f"{INSTANCE}-rw"},
    }


def deploy(sandbox: Sandbox, architecture: str, **changes: Any) -> Site:
    stack = sandbox.stack(config=replication.small(architecture, **COMMON, **changes))
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    client = replication.client_of(sandbox, stack, tls=SECRET)
    group = ReplicationGroup(sandbox, stack, client, architecture, 1, 3 if architecture == FAILOVER else 0)
    return Site(group, stack.outputs()[INSTANCE]["endpoints"]["external"]["rw"]["host"])


@pytest.fixture(scope="module")
def sites(module_sandbox: Sandbox, kube: Kube) -> Iterator[Sites]:
    east, west = module_sandbox, Sandbox(kube, module_sandbox.folder / "west", "standby-west")
    with s3_server(east) as s3, ExitStack() as cleanup:
        cleanup.callback(west.close)
        cleanup.callback(west.keep, "the second site of the standby journey")
        for site in (east, west):
            TlsSecret(site, kube, site.folder / "ca")
            s3.grant(site.namespace)
            passwords = dict.fromkeys(("standby", "source"), PASSWORD)
            users = {"metadata": {"name": f"{INSTANCE}-users"}, "stringData": passwords}
            kube.create("secrets", site.namespace, users)
        for site, other in ((east, west), (west, east)):
            ca = base64.b64decode((kube.get("secrets", other.namespace, SECRET) or {})["data"]["ca.crt"]).decode()
            kube.create("secrets", site.namespace, {"metadata": {"name": "other-site"}, "stringData": {"ca.crt": ca}})
        backup = {"schedule": "never", "destination": s3.destination()}
        active = deploy(east, FAILOVER, backup=backup)
        written = active.group.client.write(RW, 1000)
        standby = {"source": source_at(active.address)}
        yield Sites(active, deploy(west, REPLICA, backup=backup, standby=standby, persistence={"size": "1Gi"}), written)


@contextmanager
def partitioned(sites: Sites) -> Generator[None]:
    """Drop all packets of the connections to the two load balancers during the block, in both directions."""
    cluster = current()
    nodes = [machine for machine in cluster.machines if machine != cluster.control_plane]
    with ExitStack() as heal:
        for node in nodes:
            for site in (sites.east, sites.west):
                command = ["iptables", "--wait", "5", "-t", "mangle"]
                rule = ["FORWARD", "-m", "conntrack", "--ctorigdst", site.address, "-j", "DROP"]
                node.run_in_netns([*command, "-I", *rule])
                heal.callback(node.run_in_netns, [*command, "-D", *rule])
        yield


def promote_first(old: Site, new: Site) -> None:
    new.declare(old, enabled=False)
    assert "for the fence of" in new.group.stack.run("preview").output
    promotion = new.group.stack.start("up", "--yes", "--skip-preview")
    promotion.until(lambda line: "there now" in line)
    old.declare(new, enabled=True)
    assert "committed to the promotion" in old.up().output
    new.group.stack.finish(promotion, timeout_s=ROLLOUT_TIMEOUT_S)


def fence_first(old: Site, new: Site) -> None:
    old.declare(new, enabled=True)
    assert "fence the instance" in old.up().output
    new.declare(old, enabled=False)
    assert_refused(new.group.stack.run("preview", expect=None), "promotionToken")
    new.declare(old, enabled=False, token=old.group.stack.outputs()[INSTANCE]["promotionToken"])
    # The fence must outlast the loss of a Pod, and the failover timeouts.
    old.group.delete([old.group.pod(1)], grace_s=1)
    assert "promote the standby: it has every write" in new.up().output


def switch_over(sites: Sites, old: Site, new: Site, order: Callable[[Site, Site], None]) -> None:
    """Switch over while a client writes at each site, and verify that no write is lost or accepted twice."""
    with old.group.client.writing(RW, max_gap_ms=None) as before:
        order(old, new)
    assert set(before.errors or ()) >= {"ReadOnlyError"}
    sites.written += [*before.acknowledged, *new.group.client.write(RW, 100, first=len(sites.written) + 10**6)]
    assert new.group.client.lost(RW, sites.written) == []
    new.group.ready()
    old.await_writes(sites.written)
    assert {member["role"] for member in status(old.group.stack, INSTANCE)["members"]} == {"replica"}


def test_new_standby_serves_reads(sites: Sites) -> None:
    east, west = sites.east.group, sites.west.group
    assert west.client.lost(RW, sites.written) == []
    assert f"standby of {sites.east.address}:6379: link up, lag 0 B" in west.stack.valkeyctl(
        "status", INSTANCE, "-n", west.namespace
    )
    east.ready()
    west.stack.run("preview", "--expect-no-changes")
    assert leaks(west.kube, west.stack, west.namespace, [PASSWORD]) == []


def test_standby_follows_a_failover_a_rollout_and_a_rotation_of_the_source(sites: Sites) -> None:
    east = sites.east.group
    east.kill_server(east.primary())
    east.healed()
    east.stack.merge(INSTANCE, restart="once", auth={"rotate": "once"})
    sites.east.up()
    east.client.remove()
    east.client.start()  # With the new password.
    sites.written += east.client.write(RW, 100, first=1000)
    sites.west.await_writes(sites.written)
    assert sites.west.full_syncs_begun() <= 2, "only the first sync, and one for writes that the failover lost"


def test_standby_loses_a_pod_and_rolls_without_a_full_sync_from_the_source(sites: Sites) -> None:
    west = sites.west.group
    with sites.east.group.client.writing(RW) as record:
        west.delete([west.stack.outputs()[INSTANCE]["primary"]], grace_s=1)
        west.stack.merge(INSTANCE, restart="once")
        sites.west.up()
    sites.written += record.acknowledged
    sites.west.await_writes(sites.written)
    assert sites.west.full_syncs_begun() == 0


def test_switchover_to_the_replica_instance(sites: Sites) -> None:
    switch_over(sites, sites.east, sites.west, fence_first)
    eventually(
        "the old site has no drift",
        lambda: sites.east.group.stack.run("preview", "--expect-no-changes", expect=None).code == 0,
        timeout_s=RECOVERY_TIMEOUT_S,
    )


def test_switchover_back_to_the_failover_instance(sites: Sites) -> None:
    switch_over(sites, sites.west, sites.east, fence_first)


def test_switchovers_in_which_the_promotion_starts_first(sites: Sites) -> None:
    switch_over(sites, sites.east, sites.west, promote_first)
    switch_over(sites, sites.west, sites.east, promote_first)


def test_partition_forced_promotion_and_failback(sites: Sites) -> None:
    east, west = sites.east, sites.west
    with partitioned(sites):
        cut_at = time.time()
        lost = east.group.client.write(RW, 10, first=5_000_000)
        west.group.stack.valkeyctl("backup", "create", INSTANCE, "-n", west.group.namespace)
        assert datetime.fromisoformat(west.recorded("lastBackup", "backup-status")["time"]).timestamp() <= cut_at
        eventually("the link is down", lambda: west.source()["link"] == "down", timeout_s=RECOVERY_TIMEOUT_S)
        assert west.source()["lagSeconds"] >= 5

        west.declare(east, enabled=False)
        refusal = west.group.stack.run("preview", expect=None)
        assert_refused(refusal, "last heard from the source")
        west.declare(east, enabled=False, allowDataLoss=printed_code(refusal.output))
        assert "NOT fenced" in west.up().output
        sites.written += west.group.client.write(RW, 100, first=6_000_000)

    east.declare(west, enabled=True)
    refusal = east.group.stack.up(expect=None)
    assert_refused(refusal, "discarding its data")
    east.group.healed()
    assert east.group.client.lost(RW, lost) == []
    east.declare(west, enabled=True, allowDataLoss=printed_code(refusal.output))
    assert "created backup" in east.up().output
    east.await_writes(sites.written)
    assert east.group.client.lost(RW, lost) == lost


def test_standby_keeps_its_data_when_the_source_restarts_empty(sites: Sites) -> None:
    east, west = sites.east, sites.west
    switch_over(sites, west, east, promote_first)
    east.group.delete(list(east.group.pods()), grace_s=0)
    east.group.healed()
    assert east.group.client.count(RW) == 0
    east.group.client.write(RW, 10, first=7_000_000)
    eventually(
        "the standby reports it", lambda: "keeps its data" in west.source()["problem"], timeout_s=RECOVERY_TIMEOUT_S
    )
    assert west.group.client.lost(RW, sites.written) == []
