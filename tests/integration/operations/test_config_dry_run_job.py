"""The dry run of server settings, against a real valkey-server."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.dataplane.servers import NEWEST, VERSIONS
from tests.example_module import compile_module
from tests.integration.operations.dry_run_server import real_server
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.fake_dry_run_node import JOBS, DryRunNode
from tests.unit.operations.test_config_dry_run import GOOD, dry_run
from valkeyctl.dataplane.settings import loadmodule_directive
from valkeyctl.operations.config.dry_run_job import DryRunResult

pytestmark = pytest.mark.core


@pytest.fixture(params=VERSIONS)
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
