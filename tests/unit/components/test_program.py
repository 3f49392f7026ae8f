"""The project's `__main__.py`, with and without an installed checkout."""

import json
import runpy
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from tests.support.package import CHECKOUT, isolated_python_path
from tests.unit.components.recording import Engine, record
from valkeyctl.providers.pulumi_compat import EXIT_ERROR_LOGGED

PROGRAM = CHECKOUT / "__main__.py"
REGISTRATION_TIMEOUT_S = 30
#: Pulumi's language host prints a RunError without a traceback.
HOST = """
import runpy, sys, pulumi
try:
    runpy.run_path(sys.argv[1])
except pulumi.RunError as error:
    sys.exit(str(error))
"""
#: A user's program, run as by the language host. It prints how often the SDK has walked its pending Outputs.
OWN_PROGRAM = """
import asyncio, pulumi
from unittest import mock
from tests.unit.components.recording import Engine
from valkey_components import ValkeyReplica

async def main():
    ValkeyReplica("cache", {"persistence": False})
    print("ran")

loop = asyncio.new_event_loop()
asyncio.set_event_loop(loop)
pulumi.runtime.set_mocks(Engine())
pulumi.runtime.settings.set_root_resource(None)
loop.run_until_complete(pulumi.runtime.stack.wait_for_rpcs())
with mock.patch("asyncio.wait", wraps=asyncio.wait) as walk:
    loop.run_until_complete(pulumi.runtime.run_in_stack(lambda: pulumi.run(main)))
print(walk.call_count)
"""


def test_program_exports_each_instance_and_creates_its_namespace_first() -> None:
    config = {"valkey:instances": json.dumps({"cache": {"architecture": "replica", "persistence": False}})}

    def run() -> dict[str, Any]:
        with mock.patch("pulumi.export") as export, mock.patch("valkeyctl.providers.pulumi_compat.adapt_program"):
            runpy.run_path(str(PROGRAM))
        return dict(call.args for call in export.call_args_list)

    with mock.patch("valkey_components.settings.read_stack_config", return_value=(config, frozenset())):
        program = record(run)
    assert program.outputs["cache"]["secretName"] == "cache-auth"
    assert "Namespace valkey" in program.below("StatefulSet cache-s0")


def test_program_registers_its_namespace_before_it_declares_the_instances() -> None:
    """Pulumi starts a provider process with its first resource, and the program need not wait for that."""
    config = {"valkey:instances": json.dumps({"cache": {"persistence": False}})}
    registered = threading.Event()
    new_resource = Engine.new_resource

    def register(engine: Engine, args: Any) -> Any:
        if args.typ.endswith(":Namespace"):
            registered.set()
        return new_resource(engine, args)

    def create_instances(*_: object) -> dict[str, Any]:
        assert registered.wait(REGISTRATION_TIMEOUT_S)  # This blocks the event loop, as the real function does.
        return {}

    def run() -> None:
        runpy.run_path(str(PROGRAM))

    with (
        mock.patch("valkey_components.settings.read_stack_config", return_value=(config, frozenset())),
        mock.patch("valkey_components.create_instances", create_instances),
        mock.patch("valkeyctl.providers.pulumi_compat.adapt_program"),
        mock.patch.object(Engine, "new_resource", register),
    ):
        record(run)
    assert registered.is_set()


def test_own_program_can_call_run_and_ends_without_a_walk_of_the_outputs_for_each_resource() -> None:
    output = subprocess.check_output([sys.executable, "-c", OWN_PROGRAM], cwd=CHECKOUT, text=True, timeout=120)
    ran, walks = output.split()
    assert ran == "ran"
    assert int(walks) < 5


def test_program_says_how_to_install_the_checkout(tmp_path: Path) -> None:
    command = [sys.executable, "-c", HOST, PROGRAM]
    env = {"PYTHONPATH": isolated_python_path()}
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert "pip install --no-deps -e ." in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.parametrize("program", [PROGRAM, CHECKOUT / "policies" / "__main__.py"], ids=["program", "policy pack"])
def test_an_older_python_is_refused_without_a_traceback(program: Path) -> None:
    older = "import sys, pulumi; sys.version_info = (3, 14, 8)"
    result = subprocess.run([sys.executable, "-c", older + HOST, program], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert "requires Python 3.15 or later" in result.stderr
    assert "Traceback" not in result.stderr


def test_interrupted_program_fails_without_a_traceback() -> None:
    """With exit code 0, Pulumi would delete the resources that the program has yet to register."""
    interrupt = "import signal, pulumi; pulumi.runtime.get_config_env = lambda: signal.raise_signal(signal.SIGINT)"
    command = [sys.executable, "-c", interrupt + HOST, PROGRAM]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert (result.returncode, result.stderr) == (EXIT_ERROR_LOGGED, "")
