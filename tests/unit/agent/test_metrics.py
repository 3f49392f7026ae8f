"""The agent's gauges, its detection of promotions, and its metrics endpoint."""

import io
import json
import re
import socket
import threading
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock, Mock, patch

import pytest
from prometheus_client import generate_latest

from tests.support.certificates import Authority
from tests.support.metrics import Scrape
from tests.unit.agent.fakes import FakeMonitor, fake_local
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.base import link_silence_s
from valkeyctl.agent.files import AppliedConfig, Passwords
from valkeyctl.agent.http import AgentHttpServer, Request, Response
from valkeyctl.agent.log import Log
from valkeyctl.agent.metrics import exporter
from valkeyctl.agent.metrics.collector import AgentCollector, StatusWatch, metrics_server
from valkeyctl.agent.recovery.promotion_counter import PromotionCounter, Silence, bus_silence_s
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.follow import FollowReport
from valkeyctl.kube.records.status import InstanceStatus, LastBackup

ENVIRONMENT = Environment("s-s0-0", "n", "s", "127.0.0.1", "s-s0-0.s-headless.n.svc", Member(0, 0))
DOWN = ServerState(0, ServerPhase.DOWN, 0, 0)
HOUR_S = 3600
SELF_CHECK = Mock(is_ready=lambda: True)


def poll(at: float = 0, nodes: str = "", **fields: object) -> ServerState:
    info = "\n".join(f"{name}:{value}" for name, value in {"run_id": "a", "cluster_size": 3, **fields}.items())
    return ServerState(0, ServerPhase.SERVING, at, 0, nodes=nodes.encode(), info=info.encode())


def primary(at: float = 0, **fields: object) -> ServerState:
    return poll(at, role="master", **fields)


def replica(at: float = 0, link: str = "up", **fields: object) -> ServerState:
    return poll(at, role="slave", master_link_status=link, master_sync_in_progress=0, **fields)


def node_table(flags: str = "master", ping_sent_ms: int = 0) -> str:
    return (
        "me 10.0.0.1:6379@1,s-s0-0.x myself,slave p 0 0 1 connected\n"
        f"p 10.0.0.2:6379@1,s-s0-1.x {flags} - {ping_sent_ms} 0 1 connected 0-100"
    )


def collector(
    state: ServerState = DOWN,
    *,
    held_since: float | None = None,
    status: InstanceStatus | None = None,
    tls: Path | None = None,
) -> AgentCollector:
    local = fake_local(environment=replace(ENVIRONMENT, tls=tls), monitor=FakeMonitor(state))
    return AgentCollector(local, Mock(held_since=held_since), Mock(current=lambda: status), SELF_CHECK)


def gauges(*args: object, **options: object) -> Scrape:
    return Scrape(generate_latest(collector(*args, **options)).decode())


ALONE = "me 10.0.0.1:6379@1,s-s0-0.x myself,master - 0 0 0 connected"
UNATTACHED = node_table().replace("myself,slave p", "myself,master -")


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        pytest.param(DOWN, (0, 0, 0, 0), id="down"),
        pytest.param(primary(), (1, 1, 0, 0), id="primary"),
        pytest.param(primary(nodes=ALONE, cluster_size=0), (1, 0, 0, 0), id="restarted empty"),
        pytest.param(primary(nodes=UNATTACHED), (1, 0, 0, 0), id="not yet a replica"),
        pytest.param(replica(nodes=node_table()), (1, 0, 1, 1), id="replica"),
        pytest.param(replica(link="down"), (1, 0, 1, 0), id="link down"),
        pytest.param(replica(nodes=node_table("master,fail")), (1, 0, 1, 0), id="primary's machine lost"),
    ],
)
def test_role_and_sync_state(state: ServerState, expected: tuple[int, ...]) -> None:
    scraped = gauges(state)
    roles = (scraped.value("valkey_agent_role", role=role) for role in ("primary", "replica"))
    assert (scraped.value("valkey_agent_server_up"), *roles, scraped.value("valkey_agent_replica_in_sync")) == expected


def test_phase_and_conditions_have_one_series_per_value() -> None:
    assert not gauges().values("valkey_agent_instance_phase")
    scraped = gauges(status=InstanceStatus("Degraded", [Condition("Quorum", Status.UNKNOWN, "NotMonitoring")]))
    assert scraped.value("valkey_agent_instance_phase", phase="Degraded") == 1
    assert sum(scraped.values("valkey_agent_instance_phase")) == 1
    assert scraped.value("valkey_agent_instance_condition", condition="Quorum", status="unknown") == 1
    assert sorted(scraped.values("valkey_agent_instance_condition")) == [0, 0, 1]


def test_last_backup_is_a_timestamp_or_zero() -> None:
    name, backup = "valkey_agent_last_backup_timestamp_seconds", LastBackup("b", "1970-01-02T00:00:00.500Z")
    assert gauges(status=InstanceStatus("Ready")).value(name) == 0
    assert gauges(status=InstanceStatus("Ready", last_backup=backup)).value(name) == 86400.5
    drilled = gauges(status=InstanceStatus("Ready", last_verification=backup, held_backups=("a", "b")))
    assert drilled.value("valkey_agent_last_backup_verification_timestamp_seconds") == 86400.5
    assert drilled.value("valkey_agent_held_backups") == 2


def test_backlog_is_exported_only_while_the_instance_follows_a_source() -> None:
    now = time.time()
    report = FollowReport(backlog=40, current_at=now - 3, reported_at=now - 1)
    record = BootstrapRecord(BootstrapState.STARTED, "the source", follows=True)

    def values(report: FollowReport, record: BootstrapRecord) -> list[list[float]]:
        scraped = gauges(status=InstanceStatus("Ready", bootstrap=record, follow=report))
        return [scraped.values(f"valkey_agent_follow_{name}") for name in ("link_up", "backlog_keys", "lag_seconds")]

    assert values(report, record) == [[1], [40], [pytest.approx(2)]]
    link, _, (lag,) = values(replace(report, current_at=now - 300, reported_at=now - 299), record)
    assert (link, lag >= 300) == ([0], True), "the Job has stopped"
    assert values(report, replace(record, state=BootstrapState.COMPLETE)) == [[], [], []]


def test_chain_expires_with_its_first_certificate_and_ca_bundle_with_its_last(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    # Dates from 2050 on have another encoding.
    expired, lasting = (authority.secret("a", hours=hours, age_hours=5)["tls.crt"] for hours in (-2, 400_000))
    for name in ("tls.crt", "ca.crt"):
        (tmp_path / name).write_text(f"# comment\n{lasting}{expired}")
    scraped, now = gauges(tls=tmp_path), time.time()
    name = "valkey_agent_certificate_{}_timestamp_seconds"
    assert scraped.value(name.format("expiration"), file="tls.crt") == pytest.approx(now - 2 * HOUR_S, abs=120)
    assert scraped.value(name.format("not_before"), file="tls.crt") == pytest.approx(now - 5 * HOUR_S, abs=120)
    assert scraped.value(name.format("expiration"), file="ca.crt") == pytest.approx(now + 400_000 * HOUR_S, abs=120)


@pytest.mark.parametrize("text", ["", "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----"])
def test_unreadable_certificate_does_not_fail_the_scrape(tmp_path: Path, text: str) -> None:
    (tmp_path / "tls.crt").write_text(text)
    scraped = gauges(tls=tmp_path)
    assert not scraped.values("valkey_agent_certificate_expiration_timestamp_seconds")
    assert scraped.values("valkey_agent_server_up")


def promotions(silence_s: Silence, *polls: ServerState, group: Mock | None = None) -> tuple[float, ...]:
    """Return the failovers, the switchovers and the failover seconds that the polls add."""
    names = ("failovers_total", "switchovers_total", "failover_duration_seconds_sum")

    def read() -> list[float]:
        return [gauges().value(f"valkey_agent_{name}") for name in names]

    before, counter = read(), PromotionCounter(silence_s, group)
    for state in polls:
        counter.count(state)
    return tuple(round(new - old, 3) for old, new in zip(before, read(), strict=True))


@pytest.mark.parametrize(
    ("polls", "expected"),
    [
        pytest.param([replica(1), replica(2, "down"), primary(4), primary(5)], (1, 0, 3), id="crash"),
        pytest.param([replica(20, master_last_io_seconds_ago=15), primary(21)], (1, 0, 16), id="silent link"),
        pytest.param([replica(20, master_last_io_seconds_ago=9), primary(21)], (0, 1, 0), id="idle switchover"),
        pytest.param([replica(1), replica(2, "down"), replica(3), primary(4)], (0, 1, 0), id="recovered link"),
        pytest.param([replica(1, "down"), primary(2)], (0, 0, 0), id="first primary"),
        pytest.param([replica(1), DOWN, primary(2, run_id="b")], (0, 0, 0), id="restart"),
        pytest.param([replica(1), primary(2, nodes=ALONE, cluster_size=0), primary(3)], (0, 0, 0), id="CLUSTER RESET"),
    ],
)
def test_promotions_are_classified(polls: list[ServerState], expected: tuple[float, ...]) -> None:
    assert promotions(link_silence_s, *polls) == expected


def test_switchover_is_counted_if_the_promotion_overtakes_the_fence_check() -> None:
    group = MagicMock()
    link = group.connect_to_upstream.return_value.__enter__.return_value
    fenced = b"role:master\r\nconnected_slaves:0\r\nmaster_failover_state:waiting-for-sync\r\n"
    link.execute.side_effect = lambda _: time.sleep(0.05) or [fenced]
    with patch("valkeyctl.agent.recovery.promotion_counter.FENCE_CHECK_S", 30):
        assert promotions(link_silence_s, replica(1), replica(2, "down"), primary(3), group=group) == (0, 1, 0)


def test_cluster_failover_lasts_from_the_first_unanswered_ping() -> None:
    assert bus_silence_s(replica(nodes=node_table())) == 0
    silent = replica(100, nodes=node_table(ping_sent_ms=int((time.time() - 60) * 1000)))
    failovers, switchovers, seconds = promotions(bus_silence_s, silent, primary(101))
    assert (failovers, switchovers) == (1, 0)
    assert 61 <= seconds < 120


def test_occupied_metrics_port_does_not_stop_the_agent() -> None:
    log = io.StringIO()
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        local = fake_local(environment=replace(ENVIRONMENT, metrics_port=port), log=Log(to=log))
        assert metrics_server(local, Mock(), Mock()) is None
    assert str(port) in log.getvalue()


def test_reference_lists_exactly_the_served_metrics(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    local = fake_local(environment=replace(ENVIRONMENT, metrics_port=0, tls=tmp_path))
    monkeypatch.setattr(StatusWatch, "current", lambda _self: InstanceStatus(""))
    server = metrics_server(local, Mock(held_since=None), SELF_CHECK)
    assert server is not None
    with server:
        text = server.dispatch(Request("GET", "/metrics")).body.decode()
    served = set(re.findall(r"^# TYPE (valkey_\w+) (\w+)$", text, re.MULTILINE))
    page = (Path(__file__).parents[3] / "docs" / "reference" / "metrics.md").read_text()
    assert {(name, kind.lower()) for name, kind in re.findall(r"^\| `(\w+)` \| (\w+) ", page, re.MULTILINE)} == served


@pytest.mark.parametrize("proxied", [False, True])
def test_exporter_reloads_once_per_password_and_after_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, proxied: bool
) -> None:
    file, loaded, statuses = tmp_path / "passwords.json", [], iter([200, 500, 200])

    def reload(_: Request) -> Response:
        loaded.append(json.loads(file.read_text()))
        return Response(next(statuses), b"")

    log, stopping = Log(to=io.StringIO()), threading.Event()
    server = AgentHttpServer("127.0.0.1", 0, {"/-/reload": reload}, log)
    if proxied:
        monkeypatch.setattr(exporter, "EXPORTER_LOOPBACK", server.server_address)
    else:
        monkeypatch.setattr(exporter, "EXPORTER_PORT", server.server_address[1])
    monkeypatch.setattr(exporter, "RELOAD_TIMEOUT_S", 60)
    threading.Thread(target=server.run, args=(Worker(stopping),), daemon=True).start()
    sync = exporter.ExporterPasswordSync(replace(ENVIRONMENT, run=tmp_path, proxies_exporter=proxied), file, log)
    for password in (b"one", b"one", b"two", b"two", b"two"):
        AppliedConfig(tmp_path).write_passwords("_exporter", Passwords(password, (), password))
        sync.sync()
    stopping.set()
    assert loaded == [{"redis://_exporter@127.0.0.1:6379": password} for password in ("one", "two", "two")]
