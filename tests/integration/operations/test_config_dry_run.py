"""The config dry run of `Preflight`, against real servers of each supported minor version."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane.servers import NEWEST, Fleet
from tests.integration.operations.config_env import (
    BEFORE,
    PASSWORD,
    SPEC,
    fleet,
    inputs_with_config,
    props,
    servers,
)
from tests.integration.operations.dry_run_server import real_server
from tests.support.core import VERSION_PARAMS
from tests.support.example_module import compile_module
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.dry_runs import GOOD, dry_run
from tests.unit.operations.fake_dry_run_node import JOBS, DryRunNode, ended
from valkey_components import ClusterArgs
from valkey_components.config import render
from valkey_components.config.render import settings_input, start_input
from valkeyctl.dataplane.directives.catalog import SETTINGS
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.settings import loadmodule_directive
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.steps.config.dry_run import ConfigRejectedError, DryRunResult
from valkeyctl.providers.preflight import PreflightProvider

__all__ = ["fleet", "servers"]  # fixtures

pytestmark = pytest.mark.core


def update_settings(fake: FakeApi, minor: str, settings: dict[str, str]) -> None:
    PreflightProvider().update("valkey/sessions", props(fake, minor, BEFORE), props(fake, minor, settings))


def config_set_calls(fleet: Fleet) -> int:
    """Return the total number of `CONFIG SET` calls on all servers."""
    stats = [str(fleet.execute(member, "INFO", "commandstats")) for member in SPEC.members]
    lines = [line for text in stats for line in text.splitlines() if line.startswith("cmdstat_config|set:")]
    return sum(int(line.split("calls=")[1].split(",")[0]) for line in lines)


def test_accepted_directive_is_reverted_after_dry_run(fake: FakeApi, servers: Fleet) -> None:
    before = config_set_calls(servers)
    update_settings(fake, servers.version, {"hz": "50", "locale-collate": "C"})
    assert config_set_calls(servers) == before + 2, "one server should apply and revert the change"
    for member in SPEC.members:
        assert servers.execute(member, "CONFIG", "GET", "hz") == ["hz", "10"]
        assert servers.execute(member, "CONFIG", "GET", "locale-collate") == ["locale-collate", ""]


def test_rejected_directive_fails_update_before_any_write(fake: FakeApi, servers: Fleet) -> None:
    objects = set(fake.objects)
    with pytest.raises(ConfigRejectedError) as raised:
        update_settings(fake, servers.version, {"hz": "50", "locale-collate": "xx_NOWHERE"})
    assert "'locale-collate'" in str(raised.value)
    assert PASSWORD not in str(raised.value)
    assert set(fake.objects) == objects
    for member in SPEC.members:
        assert servers.execute(member, "CONFIG", "GET", "hz") == ["hz", "10"]


def test_directives_with_side_effects_skip_live_dry_run(fake: FakeApi, servers: Fleet) -> None:
    before = config_set_calls(servers)
    update_settings(fake, servers.version, {**BEFORE, "maxmemory": "1000", "save": "1 1", "appendonly": "yes"})
    update_settings(fake, servers.version, {**BEFORE, "min-replicas-to-write": "1"})
    assert config_set_calls(servers) == before
    assert servers.execute(Member(0, 0), "CONFIG", "GET", "maxmemory") == ["maxmemory", "0"]


def test_server_of_another_minor_version_is_not_used(fake: FakeApi, servers: Fleet) -> None:
    update_settings(fake, "9.3", {"hz": "50", "locale-collate": "xx_NOWHERE"})


@pytest.mark.parametrize(
    ("config", "refusal"),
    [
        ({"lazyfree-lazy-expire": "YES", "log-format": "json"}, ""),
        ({"lazyfree-lazy-expire": "maybe"}, "lazyfree-lazy-expire.*must be 'yes' or 'no'"),
        ({"no-such-setting": "1"}, "no-such-setting.*(Bad directive|Module Configuration)"),
        ({"log-format": "xml"}, "log-format.*must be one of"),
    ],
)
def test_newer_server_judges_what_the_catalog_lacks(
    fake: FakeApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, config: dict[str, str], refusal: str
) -> None:
    monkeypatch.delitem(SETTINGS["9.2"], "lazyfree-lazy-expire")
    monkeypatch.setitem(SETTINGS["9.2"], "log-format", "enum legacy")
    # The real server lacks the directives that the defaults of a newer version would set.
    monkeypatch.setattr(render, "DEFAULTS_SINCE_9_2", {})
    monkeypatch.setattr(render, "forkless_defaults", lambda *_: {})
    node = DryRunNode(fake, real_server(NEWEST, tmp_path))
    args = ClusterArgs(persistence=False, version="9.3.2", config=config)
    with pytest.raises(ConfigRejectedError, match=refusal) if refusal else nullcontext():
        PreflightProvider().create(
            {**props(fake, "9.3", settings_input(args)["live"]), "start": encode(start_input(args))}
        )
    assert any("configmaps" in path for path in fake.objects) is not bool(refusal), "a refusal precedes all writes"
    assert len(node.jobs) == 1


@pytest.mark.parametrize(
    ("change", "jobs"),
    [
        ({}, 0),
        ({"live": {**BEFORE, "hz": "50"}}, 1),
        ({"version": "9.1.1"}, 1),
        ({"tcp-backlog": "100"}, 1),
    ],
    ids=["nothing", "live-without-servers", "another-image", "at-start"],
)
def test_job_runs_only_if_config_or_image_changed(fake: FakeApi, change: dict[str, Any], jobs: int) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    PreflightProvider().update("valkey/sessions", inputs_with_config(fake), inputs_with_config(fake, **change))
    assert len(node.jobs) == jobs


def test_job_uses_pod_placement_but_placement_change_starts_no_job(fake: FakeApi) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    placement = {"nodeSelector": {"disk": "ssd"}, "securityContext": {"runAsUser": 999.0}}
    placed = {**inputs_with_config(fake), "dry_run_placement": placement}
    PreflightProvider().update("valkey/sessions", inputs_with_config(fake), placed)
    assert node.jobs == []
    PreflightProvider().create(placed)
    (job,) = node.jobs
    assert job["spec"]["template"]["spec"].items() >= placement.items()
    assert type(job["spec"]["template"]["spec"]["securityContext"]["runAsUser"]) is int


def test_no_job_runs_if_running_server_accepts_directive(fake: FakeApi, servers: Fleet) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    version = f"{servers.version}.2"
    PreflightProvider().update(
        "valkey/sessions",
        inputs_with_config(fake, version),
        inputs_with_config(fake, version, live={**BEFORE, "hz": "50"}),
    )
    assert node.jobs == []


@pytest.fixture(params=VERSION_PARAMS)
def node(request: pytest.FixtureRequest, fake: FakeApi, tmp_path: Path) -> DryRunNode:
    return DryRunNode(fake, real_server(request.param, tmp_path))


@pytest.mark.parametrize(
    ("extra", "refusal"),
    [
        ("", ""),
        ('locale-collate "xx_NOWHERE"\n', "Failed to configure LOCALE for invalid locale name"),
        ("io-threads 1000\n", "'io-threads 1000' argument must be between 1 and "),
        ("no-such-setting 1\n", "'no-such-setting 1' Bad directive or wrong number of arguments"),
    ],
    ids=["good", "locale", "range", "unknown"],
)
def test_job_reports_server_config_error(node: DryRunNode, tmp_path: Path, extra: str, refusal: str) -> None:
    outcome = dry_run(node.fake, GOOD + extra)
    assert outcome.skip_reason == ""
    assert outcome.refusal.startswith(refusal)
    assert bool(outcome.refusal) is bool(refusal)
    assert len(node.jobs) == 1
    assert (tmp_path / "dry-run" / "valkey.conf").read_text() == GOOD + extra
    assert not any(path.startswith(JOBS) for path in node.fake.objects), "the Job is deleted"


@pytest.mark.parametrize(("arguments", "loads"), [(['say "hi"'], True), ([], False)], ids=["good", "argument missing"])
def test_job_loads_modules(node: DryRunNode, tmp_path: Path, arguments: list[str], *, loads: bool) -> None:
    path = str(compile_module(tmp_path))
    outcome = dry_run(node.fake, f"{GOOD}{loadmodule_directive([path, *arguments])}\n")
    assert outcome.skip_reason == ""
    assert outcome.refusal == "" if loads else f"Can't load module from {path}" in outcome.refusal


@pytest.mark.parametrize(
    ("program", "script", "problem"),
    [
        ("valkey-server", None, "it has no valkey-server"),
        ("valkey-cli", None, "it has no valkey-cli"),
        ("valkey-server", "echo Server v=7.2.5 sha=00000000:0 bits=64", "its server has version 7.2.5"),
    ],
    ids=["no server", "no client", "too old"],
)
def test_job_reports_an_unsupported_image(
    fake: FakeApi, tmp_path: Path, *, program: str, script: str | None, problem: str
) -> None:
    DryRunNode(fake, real_server(NEWEST, tmp_path))
    path = tmp_path / "bin" / program
    path.unlink()
    if script:
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
    assert dry_run(fake) == DryRunResult(image_problem=problem)
