"""Settings that are tried on a server before they are written: real servers of both lines."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane.servers import PORT, VERSIONS, Fleet
from tests.integration.operations.dry_run_server import real_server
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, pod
from tests.unit.operations.fake_dry_run_node import DryRunNode, ended
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.slots import planned_layout
from valkeyctl.operations.config_check import ConfigRejectedError
from valkeyctl.providers.preflight import PreflightProvider

pytestmark = pytest.mark.core

SPEC = Spec("sessions", 1, 1, planned_layout(1))
PASSWORD = "very-secret-password"  # noqa: S105 - of a test
SECRET = "/api/v1/namespaces/valkey/secrets/sessions-auth"  # noqa: S105 - a path
BEFORE = {"hz": "10", "locale-collate": ""}


@pytest.fixture(scope="module", params=VERSIONS)
def fleet(request: pytest.FixtureRequest) -> Iterator[Fleet]:
    with Fleet(SPEC, request.param, password=PASSWORD) as running:
        running.start()
        yield running


@pytest.fixture
def servers(fake: FakeApi, fleet: Fleet) -> Fleet:
    fake.put(SECRET, {"data": {"password": base64.b64encode(PASSWORD.encode()).decode()}})
    for member, endpoint in fleet.directory().items():
        fake.put(f"{PODS}/{endpoint.pod}", pod(member.shard, member.ordinal, podIP=endpoint.address))
    return fleet


def props(fake: FakeApi, line: str, settings: dict[str, str]) -> dict[str, Any]:
    return {
        "kubeconfig": fake.kubeconfig,
        "transport": "direct",
        "owner": "acme/valkey/prod/sessions",
        "namespace": "valkey",
        "instance": "sessions",
        "objects": [],
        "former_owners": [],
        "settings": settings,
        "version": f"{line}.2",
        "port": float(PORT),
        "credentials": {"user": None, "secretName": "sessions-auth", "key": "password"},
    }


def changed(fake: FakeApi, line: str, settings: dict[str, str]) -> None:
    PreflightProvider().update("valkey/sessions", props(fake, line, BEFORE), props(fake, line, settings))


def sets(fleet: Fleet) -> int:
    """How often the servers were told a setting."""
    stats = [str(fleet.ask(member, "INFO", "commandstats")) for member in SPEC.members]
    lines = [line for text in stats for line in text.splitlines() if line.startswith("cmdstat_config|set:")]
    return sum(int(line.split("calls=")[1].split(",")[0]) for line in lines)


def test_a_setting_that_servers_take_is_set_back_at_once(fake: FakeApi, servers: Fleet) -> None:
    before = sets(servers)
    changed(fake, servers.version, {"hz": "50", "locale-collate": "C"})
    assert sets(servers) == before + 2, "one server was told, and told back"
    for member in SPEC.members:
        assert servers.ask(member, "CONFIG", "GET", "hz") == ["hz", "10"]
        assert servers.ask(member, "CONFIG", "GET", "locale-collate") == ["locale-collate", ""]


def test_one_that_they_refuse_ends_the_update_in_their_words_with_nothing_written(
    fake: FakeApi, servers: Fleet
) -> None:
    objects = set(fake.objects)
    with pytest.raises(ConfigRejectedError) as raised:
        changed(fake, servers.version, {"hz": "50", "locale-collate": "xx_NOWHERE"})
    assert "'locale-collate'" in str(raised.value)
    assert PASSWORD not in str(raised.value)
    assert set(fake.objects) == objects
    for member in SPEC.members:
        assert servers.ask(member, "CONFIG", "GET", "hz") == ["hz", "10"]


def test_unchanged_settings_are_not_tried(fake: FakeApi, servers: Fleet) -> None:
    before = sets(servers)
    changed(fake, servers.version, BEFORE)
    assert sets(servers) == before


def test_what_leaves_traces_is_not_tried(fake: FakeApi, servers: Fleet) -> None:
    before = sets(servers)
    changed(fake, servers.version, {**BEFORE, "maxmemory": "1000", "save": "1 1", "appendonly": "yes"})
    changed(fake, servers.version, {**BEFORE, "min-replicas-to-write": "1"})
    assert sets(servers) == before
    assert servers.ask(Member(0, 0), "CONFIG", "GET", "maxmemory") == ["maxmemory", "0"]


def test_a_server_of_another_line_is_no_judge(fake: FakeApi, servers: Fleet) -> None:
    changed(fake, "9.2", {"hz": "50", "locale-collate": "xx_NOWHERE"})


def test_where_nobody_answers_nothing_is_said(fake: FakeApi, servers: Fleet) -> None:
    fake.put(SECRET, {"data": {"password": base64.b64encode(b"another one").decode()}})
    changed(fake, servers.version, {"locale-collate": "xx_NOWHERE"})


def starting(
    fake: FakeApi, version: str = "9.1.2", live: dict[str, str] | None = None, **at_start: str
) -> dict[str, Any]:
    """The inputs of an instance whose stack config names settings."""
    start = {"image": f"valkey/valkey:{version}", "settings": at_start}
    return {**props(fake, version.rpartition(".")[0], live or BEFORE), "start": start}


@pytest.mark.parametrize("version", VERSIONS)
def test_what_takes_a_start_is_tried_on_a_server_that_is_started(fake: FakeApi, tmp_path: Path, version: str) -> None:
    node = DryRunNode(fake, real_server(version, tmp_path))
    olds, news = starting(fake), starting(fake, **{"io-threads": "1000"})
    with pytest.raises(
        ConfigRejectedError, match=r"nothing was written: 'io-threads \"1000\"' argument must be between"
    ):
        PreflightProvider().update("valkey/sessions", olds, news)
    assert len(node.jobs) == 1
    assert not any("configmaps" in path or "leases" in path for path in fake.objects), "nothing was written"


def test_a_new_instance_is_not_made_with_what_a_server_refuses(fake: FakeApi, tmp_path: Path) -> None:
    DryRunNode(fake, real_server("9.1", tmp_path))
    with pytest.raises(ConfigRejectedError, match="locale"):
        PreflightProvider().create(starting(fake, live={"locale-collate": "xx_NOWHERE"}))
    assert not any("configmaps" in path or "leases" in path for path in fake.objects), "nothing was written"


@pytest.mark.parametrize(
    ("change", "jobs"),
    [
        ({}, 0),
        ({"live": {**BEFORE, "hz": "50"}}, 1),
        ({"version": "9.1.1"}, 1),
        ({"tcp-backlog": "100"}, 1),
    ],
    ids=["nothing", "live-and-nobody-runs", "another-image", "at-start"],
)
def test_a_server_is_started_only_where_something_changed(fake: FakeApi, change: dict[str, Any], jobs: int) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    PreflightProvider().update("valkey/sessions", starting(fake), starting(fake, **change))
    assert len(node.jobs) == jobs


def test_its_pod_runs_where_the_instance_s_do_which_is_no_reason_to_start_one(fake: FakeApi) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    placement = {"nodeSelector": {"disk": "ssd"}, "imagePullSecrets": [{"name": "registry"}]}
    placed = {**starting(fake), "dry_run_placement": placement}
    PreflightProvider().update("valkey/sessions", starting(fake), placed)
    assert node.jobs == []
    PreflightProvider().create(placed)
    (job,) = node.jobs
    assert job["spec"]["template"]["spec"].items() >= placement.items()


def test_none_is_started_for_what_a_running_one_takes(fake: FakeApi, servers: Fleet) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    version = f"{servers.version}.2"
    PreflightProvider().update(
        "valkey/sessions", starting(fake, version), starting(fake, version, live={**BEFORE, "hz": "50"})
    )
    assert node.jobs == []


def test_our_own_defaults_are_tried_on_none(fake: FakeApi) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    PreflightProvider().create(props(fake, "9.1", BEFORE))
    assert node.jobs == []


def test_where_no_server_can_be_started_it_is_told_and_goes_on(
    fake: FakeApi, capfd: pytest.CaptureFixture[str]
) -> None:
    fake.fault = lambda method, path: 403 if method == "POST" and path.endswith("/jobs") else None
    PreflightProvider().update("valkey/sessions", starting(fake), starting(fake, **{"tcp-backlog": "100"}))
    assert "skipped the config dry run" in capfd.readouterr().err
