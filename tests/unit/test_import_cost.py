"""Limits on the modules that are imported before a server may start, and by `valkeyctl`.

Imports are most of the CPU time of both. If a test fails, move the new code behind one of the entry points that are
imported late (ADR 11). Raise a limit only for a module that is needed that early.
"""

import subprocess
import sys
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[2]
#: The libraries, and the slowest packages of the standard library that only they import.
LIBRARIES = {"asyncio", "prometheus_client", "pulumi", "pydantic", "urllib3", "valkey", "websocket", "yaml"}
#: Slow parts of the standard library that an agent needs only for a scrape or a repair, if at all.
AVOIDED = {"http.server", "subprocess", "urllib.request", "uuid"}

CREATE_AGENT = """
from pathlib import Path
from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.main import Agent
from valkeyctl.dataplane.model import Member

run = Path({run!r})
identity = "a-s0-0", "test", "a", "127.0.0.1", "a-s0-0.a-headless.test.svc", Member(0, 0)
Agent(Environment(*identity, agent_port=0, run=run, data=run, **{settings!r}), Log())
"""
RUN_COMMAND = """
from valkeyctl.__main__ import app

app({arguments!r}, standalone_mode=False)
"""


def imported_by(script: str) -> set[str]:
    """Return the names of the modules that a new interpreter has imported after running `script`."""
    command = [sys.executable, "-c", f"{script}\nimport sys; print(*sys.modules)"]
    result = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return set(result.stdout.splitlines()[-1].split())


def own(modules: set[str]) -> dict[str, int]:
    """Return the number of lines of each of the project's modules, without the packages that only group them."""
    files = {name: CHECKOUT / f"{name.replace('.', '/')}.py" for name in sorted(modules)}
    return {name: file.read_text().count("\n") for name, file in files.items() if file.is_file()}


@pytest.mark.parametrize(
    ("settings", "limit"),
    [
        ({"architecture": "cluster"}, 13_950),
        ({"architecture": "replica", "automatic_failover_s": 10.0}, 17_150),
        ({"architecture": "failover"}, 15_500),
    ],
    ids=["cluster", "replica", "failover"],
)
def test_agent_imports_no_library_before_the_gate_runs(settings: dict[str, object], limit: int, tmp_path: Path) -> None:
    modules = imported_by(CREATE_AGENT.format(run=str(tmp_path), settings=settings))
    assert not modules & (LIBRARIES | AVOIDED)
    # Lines rather than modules, because the agent compiles them at every start, however they are split into files.
    assert sum(own(modules).values()) <= limit, own(modules)


def test_idle_agent_imports_no_library_but_urllib3_and_no_planner() -> None:
    parts = ("main", "topology.cluster", "memory.guard", "reconcile.leader", "reconcile.routing", "config.sync")
    modules = imported_by("\n".join(f"import valkeyctl.agent.{part}" for part in parts))
    assert modules & (LIBRARIES | AVOIDED) == {"urllib3"}
    assert not modules & {f"valkeyctl.dataplane.{kind}.plan" for kind in ("cluster", "replication", "sentinel")}


def test_help_imports_no_client() -> None:
    modules = imported_by(RUN_COMMAND.format(arguments=["--help"]))
    assert not modules & LIBRARIES
    assert len(own(modules)) <= 10, own(modules)


def test_status_does_not_import_the_update() -> None:
    modules = imported_by("import valkeyctl.cli.collect, valkeyctl.cli.tables")
    assert not modules & {"valkeyctl.operations.preflight", "valkeyctl.operations.updater"}
