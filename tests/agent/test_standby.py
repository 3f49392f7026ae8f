"""Two `replica` instances of real agents and servers, one the standby of the other, with the real update flow."""

import time
from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import groupby
from typing import Any
from unittest.mock import patch

import pytest
import valkey

from tests.agent.following import FollowingPods, LoadBalancer, new_instance
from tests.agent.group_pods import FIRST, INSTANCE, OWNER, SECOND
from tests.agent.killed_update import KilledError
from tests.agent.pods import NAMESPACE, PASSWORD, eventually
from tests.dataplane.background import Background
from tests.dataplane.servers import PORT
from tests.support.consent import new_code
from tests.support.metrics import scrape
from tests.support.passwords import SYSTEM_PASSWORDS
from valkeyctl.agent.env import METRICS_PORT
from valkeyctl.agent.source.report import SourceReport
from valkeyctl.cli.collect import Overview, overview
from valkeyctl.cli.connect import select_pod
from valkeyctl.cli.lookup import find_instances
from valkeyctl.cli.members import SourceOverview
from valkeyctl.dataplane.auth.acl import ADMIN
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.kube.records.status import read_status, write_source
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.topology.source import fence, reports
from valkeyctl.operations.topology.source.update import SourceUpdate
from valkeyctl.providers.assignment import PrimaryAssignmentProvider


def code(loss: Loss, subject: str = "") -> str:
    return new_code(loss, subject, owner=OWNER, namespace=NAMESPACE, instance=INSTANCE)


@dataclass
class Site:
    """An instance, and the load balancer through which the other site reaches it."""

    pods: FollowingPods
    entrance: LoadBalancer

    def follow(self, other: Site, **more: Any) -> str:
        """Run the update that makes this instance the standby of `other`, and return its promotion token."""
        password = {"secretName": "other", "key": "password"}
        source = {"host": other.entrance.address, "port": float(PORT), "username": ADMIN, "password": password}
        self.pods.pulumi_up({**source, "standby": True}, **more)
        return self.pods.outputs["issued_token"]

    def code_to_follow(self) -> str:
        """Return the consent with which the other site replaces its data with this one's."""
        return code(Loss.REPLACED_BY_SOURCE, f"{self.entrance.address}:{PORT}")

    def promote(self, token: str = "", **more: Any) -> None:
        self.pods.pulumi_up(None, promotion_token=token, **more)

    def write(self, key: str) -> None:
        self.pods.execute(self.pods.primaries()[0], "SET", key, "value")

    def has(self, *keys: str) -> bool:
        return all(self.pods.has_keys(member, dict.fromkeys(keys, "value")) for member in self.pods.pods)

    def overview(self) -> Overview:
        return overview(find_instances(self.pods.api, NAMESPACE, INSTANCE)[0], "direct")

    def status(self) -> SourceOverview:
        return self.overview().source or SourceOverview("")

    def metric(self, name: str) -> list[float]:
        """Return the values of `valkey_agent_source_<name>` on all members."""
        scrapes = (scrape(pod.address, METRICS_PORT) for pod in self.pods.pods.values())
        return [value for one in scrapes for value in one.values(f"valkey_agent_source_{name}")]

    def full_syncs(self) -> int:
        stats = (str(self.pods.execute(member, "INFO", "stats")) for member in self.pods.pods)
        return sum(int(text.partition("sync_full:")[2].split()[0]) for text in stats)


class Writer(Background):
    """A client that tries each site in turn. `sites` has the site that accepted each of `keys`."""

    def __init__(self, *sites: Site) -> None:
        super().__init__()
        self._sites = sites
        self.keys, self.sites = list[str](), list[int]()

    def _run(self) -> None:
        while not self._ending.wait(0.002):
            for number, site in enumerate(self._sites):
                key = f"key{len(self.keys)}"
                with (
                    suppress(valkey.ValkeyError),
                    valkey.Valkey(site.entrance.address, PORT, password=PASSWORD) as link,
                ):
                    link.set(key, "value")
                    self.keys.append(key)
                    self.sites.append(number)


@contextmanager
def site(version: str, replicas: int, *, lease: bool = True, **settings: str) -> Generator[Site]:
    with new_instance(version, replicas, lease=lease, **settings) as pods, LoadBalancer(pods) as entrance:
        pods.store_secret("other", {"password": SYSTEM_PASSWORDS[ADMIN]})
        yield Site(pods, entrance)


@contextmanager
def refused(*facts: str) -> Generator[None]:
    with pytest.raises(ValkeyctlError) as raised:
        yield
    assert all(fact in str(raised.value) for fact in facts), raised.value


@contextmanager
def killed_in(target: object, name: str) -> Generator[None]:
    """Expect that the block calls this attribute, and end the update there without any cleanup."""
    with patch.object(target, name, side_effect=KilledError), pytest.raises(KilledError):
        yield


@pytest.fixture(autouse=True)
def _fail_sooner(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reports, "PROBLEM_TIMEOUT_S", 2.5)


@pytest.mark.core
def test_switchover_loses_no_write_and_the_fence_survives_restarts() -> None:
    # Valkey's defaults. The fence waits for equal offsets, which a PING in every second prevents on a slow machine.
    link = {"repl-ping-replica-period": "10", "repl-timeout": "60"}
    with site("9.1", 1, **link) as east, site("9.1", 1, **link) as west:
        east.promote()
        east.write("first")
        assert west.follow(east) == ""
        assert west.has("first")
        assert (
            select_pod(find_instances(west.pods.api, NAMESPACE, INSTANCE)[0], "direct", shard=0, pod=None) == "ds-s0-0"
        )

        with Writer(east, west) as writer:
            eventually(lambda: writer.keys, east.pods)
            token = east.follow(west)
            assert (east.pods.outputs["phase"], east.status().promotion_token) == ("Ready", token)
            assert [pod.probe("/ready")[0] for pod in east.pods.pods.values()] == [200, 200]
            east.pods.pods[FIRST].kill_agent()
            east.pods.pods[FIRST].kill_server()
            east.pods.pods[FIRST].start_agent()
            with refused("not from the last fence"):
                west.promote(f"{'0' * 40}:1")
            full_syncs = west.full_syncs()
            with patch.object(reports, "PROBLEM_TIMEOUT_S", 30.0):  # The source is still restarting.
                west.promote(token)
            eventually(lambda: writer.sites[-1] == 1, west.pods)
        assert writer.sites == sorted(writer.sites), "the sites accepted writes in turns"
        assert west.has(*writer.keys)

        eventually(lambda: east.has(*writer.keys) and east.status().link == "up", east.pods)
        assert (east.pods.primaries(), west.full_syncs(), east.status().promotion_token) == ([], full_syncs, "")
        eventually(lambda: (east.pods.rw(), east.pods.ro()) == (("ds-s0-1",), ("ds-s0-0",)), east.pods)
        assert not PrimaryAssignmentProvider().diff("id", east.pods.outputs, east.pods.inputs).changes


def test_standby_syncs_with_dual_channel_replication_on_both_sides() -> None:
    dual = {"dual-channel-replication-enabled": "yes", "repl-diskless-sync": "yes"}
    with site("9.1", 0, **dual) as east, site("9.1", 1, **dual) as west:
        east.promote()
        east.write("first")
        west.follow(east)
        east.write("second")
        eventually(lambda: west.has("first", "second"), west.pods)


@contextmanager
def waiting_promotion(standby: Site) -> Generator[Future[None]]:
    """Start a promotion without a token, and enter the block once it has announced that it is waiting."""

    def is_waiting() -> bool:
        status = read_status(standby.pods.api, NAMESPACE, INSTANCE)
        return status is not None and any("for the fence" in step for step in status.applied_steps)

    with ThreadPoolExecutor() as threads:
        promotion = threads.submit(standby.promote, timeout_s=60.0)
        eventually(lambda: promotion.done() or is_waiting(), standby.pods)
        yield promotion


def test_promotion_that_starts_first_needs_no_token() -> None:
    with site("9.1", 1) as east, site("9.1", 1) as west:
        east.promote()
        east.write("first")
        west.follow(east)
        with refused("not fenced within 3 s", "last heard from the source"):
            west.promote(timeout_s=3.0)
        east.write("after the timeout")
        eventually(lambda: west.has("after the timeout"), west.pods)
        assert west.pods.primaries() == []

        with Writer(east, west) as writer:
            for old, new, number in ((east, west, 1), (west, east, 0)):
                full_syncs = new.full_syncs()
                with waiting_promotion(new) as promotion:
                    old.follow(new)
                promotion.result()
                eventually(lambda number=number: writer.sites[-1] == number, new.pods)
                eventually(lambda old=old: old.status().link == "up", old.pods)
                assert (old.pods.primaries(), new.full_syncs()) == ([], full_syncs)
        assert [number for number, _ in groupby(writer.sites)] == [0, 1, 0]
        assert east.has(*writer.keys)


def test_fence_that_has_committed_cannot_be_canceled() -> None:
    with site("9.1", 1) as east, site("9.1", 0) as west:
        east.promote()
        east.write("first")
        west.follow(east)
        # Both updates die right after the demotion. East cannot tell that from a promotion that is merely slow.
        with (
            patch.object(SourceUpdate, "_pending_disconnect", side_effect=KilledError),
            waiting_promotion(west) as promotion,
            killed_in(fence, "clear_holder"),
        ):
            east.follow(west)
        assert isinstance(promotion.exception(), KilledError)
        with refused("cannot be canceled"):
            east.promote()
        token = east.follow(west)
        with refused("cannot be canceled"):
            east.promote(token)
        assert (east.pods.primaries(), west.pods.primaries()) == ([], [])

        west.promote()
        west.write("after the promotion")
        eventually(lambda: east.has("first", "after the promotion"), east.pods)


def test_fence_commits_only_to_its_own_standby_and_only_while_that_waits() -> None:
    with site("9.1", 0) as east, site("9.1", 0) as west, site("9.1", 0) as north:
        east.promote()
        east.write("first")
        west.follow(east)
        north.follow(east)
        with waiting_promotion(north) as promotion:
            token = east.follow(west)
        assert "read-only already" in str(promotion.exception())
        with refused("read-only already", "promotionToken"):
            west.promote()
        east.promote(token)
        east.write("after the cancellation")
        eventually(lambda: west.has("after the cancellation") and north.has("after the cancellation"), west.pods)

        with waiting_promotion(north) as other, waiting_promotion(west) as promotion:
            east.follow(west)
        promotion.result()
        assert "read-only already" in str(other.exception())
        assert (east.pods.primaries(), north.pods.primaries(), west.pods.primaries()) == ([], [], [FIRST])


def test_standby_follows_failovers_and_keeps_its_data_when_the_source_is_lost() -> None:
    with site("8.1", 1) as east, site("8.1", 1) as west:
        east.promote()
        west.follow(east)
        # A replica that has received nothing cannot be told from an empty one, and is not promoted.
        east.write("before the failovers")
        eventually(lambda: east.has("before the failovers") and west.has("before the failovers"), west.pods)
        for key in ("after one failover", "after two"):
            (primary,) = east.pods.primaries()
            east.pods.kill_pod(primary)
            eventually(east.pods.primaries, east.pods)
            east.pods.start_pod(primary, empty=True)
            eventually(east.pods.settled, east.pods)
            east.write(key)
            # A replica that starts and loses its primary within a second would look like a restart from a snapshot.
            eventually(lambda key=key: east.has(key) and west.has(key), west.pods)

        east.entrance.is_cut = True
        east.pods.restart_all(empty=[FIRST, SECOND])
        east.promote(consent=code(Loss.LOST_DATA))
        east.write("after the loss")
        # The member that restarts has no history of its own to compare with the source's.
        west.pods.kill_pod(FIRST)
        west.pods.start_pod(FIRST, empty=True)
        east.entrance.is_cut = False
        west.pods.declare("r2")
        with refused("keeps its data", "allowDataLoss"):
            west.follow(east)
        assert (west.pods.has_keys(SECOND, {"after two": "value"}), west.pods.replaced) == (True, [])
        assert (west.status().link, "keeps its data" in west.status().problem) == ("down", True)
        eventually(lambda: west.pods.addresses_behind_rw() == (west.pods.pods[SECOND].address,), west.pods)

        west.follow(east, consent=east.code_to_follow())
        assert west.has("after the loss")
        assert not west.has("after two")


def test_forced_promotion_and_failback(capsys: pytest.CaptureFixture[str]) -> None:
    with site("9.1", 1) as east, site("9.1", 0, lease=False, appendonly="yes") as west:
        east.promote()
        east.write("shared")
        west.follow(east)
        eventually(lambda: (west.metric("link_up"), west.metric("lag_bytes")) == ([1], [0]), west.pods)
        east.entrance.is_cut = True
        eventually(lambda: west.metric("lag_seconds")[0] > 3, west.pods)
        assert (west.status().link, west.metric("link_up"), west.metric("lag_bytes")) == ("down", [0], [])
        east.write("only east")
        with refused("promotionToken", "allowDataLoss"):
            west.promote()
        west.promote(consent=code(Loss.FORCED_PROMOTION))
        assert "NOT fenced" in capsys.readouterr().err
        west.write("only west")

        with refused("allowDataLoss", "discarding its data"):
            east.follow(west)
        east.write("still writable")
        consent = west.code_to_follow()
        with killed_in(fence, "clear_holder"):
            east.follow(west, consent=consent)
        assert east.follow(west, consent=consent) == ""
        assert (east.has("shared", "only west"), east.has("only east"), east.pods.primaries()) == (True, False, [])

        # The only member of an instance without failover would start as the primary, with the state that is mounted.
        east.entrance.is_cut = False
        west.pods.mount_desired_state()
        east.promote(west.follow(east))
        west.pods.pods[FIRST].kill_agent()
        west.pods.pods[FIRST].kill_server()
        west.pods.pods[FIRST].start_agent()
        east.write("after the way back")
        eventually(lambda: west.has("only west", "after the way back"), west.pods)
        assert west.pods.primaries() == []


def test_canceled_switchover_promotes_no_standby_that_cannot_query_its_source() -> None:
    with site("9.1", 0) as east, site("9.1", 0) as west:
        east.promote()
        east.write("first")
        west.follow(east)
        token = east.follow(west)
        west.pods.store_secret("other", {"password": "outdated"})
        eventually(lambda: "rejected the credentials" in west.status().problem, west.pods)
        east.promote(token)
        east.write("after the cancellation")
        with refused("may be active", "rejected the credentials"):
            west.promote(token)
        write_source(west.pods.api, NAMESPACE, INSTANCE, SourceRecord(was_primary=True))  # As any of its Pods can.
        with refused("promotionToken"):
            west.promote()
        assert west.pods.primaries() == []


def test_promotion_waits_for_a_late_report_and_names_a_missing_one() -> None:
    request_report = reports.request_report
    with site("9.1", 0) as east, site("9.1", 0) as west:
        east.promote()
        east.write("first")
        west.follow(east)
        token = east.follow(west)
        with (
            patch.object(reports, "request_report", return_value=None),
            patch.object(reports, "REPORT_TIMEOUT_S", 1.0),
            refused("no agent has reported", "pods/portforward"),
        ):
            west.promote(token)
        assert west.pods.primaries() == []

        silent_until = time.monotonic() + 3 * reports.PROBLEM_TIMEOUT_S

        def late_report(discovery: MemberDiscovery, transport: str, demand: str = "") -> SourceReport | None:
            return None if time.monotonic() < silent_until else request_report(discovery, transport, demand)

        with patch.object(reports, "request_report", late_report):
            west.promote(token)
        west.write("after the promotion")
        assert west.has("first", "after the promotion")


def test_killed_switchover_resumes_and_can_be_canceled() -> None:
    with site("9.1", 1) as east, site("9.1", 0) as west:
        east.promote()
        west.follow(east)
        west.entrance.is_cut = True
        with refused("cannot connect", "still active"):
            east.follow(west)
        west.entrance.is_cut = False
        with Writer(east) as writer:
            with killed_in(fence.Fence, "_drain"):
                east.follow(west)
            assert "FenceInterrupted" in [condition.reason for condition in east.overview().conditions]
            with killed_in(fence, "clear_holder"):
                east.follow(west)
            token = east.follow(west)
        assert (east.pods.primaries(), west.has(*writer.keys)) == ([], True)
        with killed_in(SourceUpdate, "_pending_disconnect"):
            west.promote(token)
        with patch("valkeyctl.operations.topology.source.update.observe") as observe, refused("was interrupted"):
            observe.return_value.configure_mock(nodes={}, primaries=[], missing=[FIRST])
            west.promote(token)

        with refused("To cancel the switchover", token):
            east.promote()
        east.promote(token)
        east.write("after the cancellation")
        with refused("not fenced"):
            west.promote(token)
        eventually(lambda: west.has("after the cancellation"), west.pods)
        east.entrance.is_cut = True
        eventually(lambda: not west.status().server, west.pods)
        with refused("not from the last fence"):
            west.promote(token)
