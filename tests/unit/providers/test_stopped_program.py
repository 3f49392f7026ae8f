"""Tests of what a program prints when the engine stops it after a refusal, against a fake resource monitor."""

import subprocess
import sys
from concurrent import futures
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf import empty_pb2
from pulumi.runtime.proto import resource_pb2, resource_pb2_grpc

from tests.unit.providers.fake_engine import ROOT, TIMEOUT_S, FakeEngine

#: Like Pulumi's executor, which the SDK does not include: only a RunError is reported without a traceback.
EXECUTOR = """
import asyncio, logging, runpy, sys, traceback
import pulumi

logging.getLogger("asyncio").disabled = True
options = dict(argument.removeprefix("--").split("=") for argument in sys.argv[1:-1])
pulumi.runtime.configure(pulumi.runtime.Settings("valkey", "dev", monitor=options["monitor"], engine=options["engine"]))
try:
    asyncio.new_event_loop().run_until_complete(pulumi.runtime.run_in_stack(lambda: runpy.run_path(sys.argv[-1])))
except Exception as error:
    pulumi.log.error(str(error) if isinstance(error, pulumi.RunError) else traceback.format_exc())
    sys.exit(1)
"""
PROGRAM = """
import atexit, signal, sys
import pulumi
{setup}
import valkey_components

atexit.register(print, "cleaned up")
{body}
"""
REGISTER = "resources = [pulumi.CustomResource('test:index:Test', str(number)) for number in range(20)]"
INVOKE = "pulumi.runtime.invoke('test:index:get', {})"
#: The SDK logs each failed registration while it handles the error, so an interrupt there chains that error.
INTERRUPT_WHILE_FAILING = "pulumi.log.debug = lambda _: sys.exc_info()[1] and signal.raise_signal(signal.SIGINT)"

SHUT_DOWN = (grpc.StatusCode.UNAVAILABLE, "resource monitor shut down while sending resource registration")
#: The reply of a stopped engine to a request that waits for a default provider.
CANCELED = (grpc.StatusCode.CANCELLED, "context canceled")


class FailingMonitor(resource_pb2_grpc.ResourceMonitorServicer):
    """A resource monitor that fails the requests for custom resources and functions."""

    def __init__(self, failure: tuple[grpc.StatusCode, str]) -> None:
        self._failure = failure
        self.program_finished = False

    def SupportsFeature(self, request: Any, context: Any) -> Any:  # noqa: ARG002, N802 - gRPC method
        return resource_pb2.SupportsFeatureResponse(hasSupport=True)

    def RegisterResource(self, request: Any, context: Any) -> Any:  # noqa: N802 - gRPC method
        if request.custom:
            context.abort(*self._failure)
        return resource_pb2.RegisterResourceResponse(urn=f"urn:pulumi:dev::valkey::{request.type}::{request.name}")

    def RegisterResourceOutputs(self, request: Any, context: Any) -> Any:  # noqa: ARG002, N802 - gRPC method
        return empty_pb2.Empty()

    def Invoke(self, request: Any, context: Any) -> Any:  # noqa: ARG002, N802 - gRPC method
        context.abort(*self._failure)

    def SignalAndWaitForShutdown(self, request: Any, context: Any) -> Any:  # noqa: ARG002, N802 - gRPC method
        self.program_finished = True
        return empty_pb2.Empty()


def run(
    folder: Path,
    body: str,
    failure: tuple[grpc.StatusCode, str] = SHUT_DOWN,
    *,
    setup: str = "",
    executor: str = "pulumi-language-python-exec",
) -> str:
    """Run a program that must fail, and return its standard error and its log lines above the debug level."""
    (folder / executor).write_text(EXECUTOR)
    (folder / "program.py").write_text(PROGRAM.format(setup=setup, body=body))
    engine, monitor, server = FakeEngine(), FailingMonitor(failure), grpc.server(futures.ThreadPoolExecutor())
    resource_pb2_grpc.add_ResourceMonitorServicer_to_server(monitor, server)
    options = [f"--monitor=127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}", f"--engine={engine.address}"]
    server.start()
    try:
        done = subprocess.run(
            # A shell starts background jobs with SIGINT ignored.
            ["env", "--default-signal=INT", sys.executable, executor, *options, "program.py"],
            cwd=folder,
            env={"PATH": "/usr/bin:/bin", "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    finally:
        server.stop(0)
        engine.stop()
    # Otherwise Pulumi would delete the resources that the program has not registered.
    assert done.returncode != 0
    assert not monitor.program_finished
    assert done.stdout == "cleaned up\n"
    return done.stderr + "\n".join(engine.shown)


@pytest.mark.parametrize(
    ("body", "failure", "expected"),
    [
        (f"{REGISTER}; {INTERRUPT_WHILE_FAILING}", SHUT_DOWN, ""),
        ("signal.raise_signal(signal.SIGINT)", SHUT_DOWN, ""),
        (REGISTER, CANCELED, "context canceled"),
        (INVOKE, SHUT_DOWN, "Resource monitor has terminated, shutting down"),
    ],
    ids=["interrupted while failing", "interrupted while declaring", "registration", "invoke"],
)
def test_a_stopped_program_prints_no_traceback(
    tmp_path: Path, body: str, failure: tuple[grpc.StatusCode, str], expected: str
) -> None:
    assert run(tmp_path, body, failure) == expected


def test_another_error_keeps_its_traceback(tmp_path: Path) -> None:
    output = run(tmp_path, INVOKE, (grpc.StatusCode.UNKNOWN, "no such function"))
    assert "Traceback" in output
    assert "invoke of test:index:get failed: no such function" in output


def test_a_process_that_embeds_pulumi_is_unchanged(tmp_path: Path) -> None:
    assert "KeyboardInterrupt" in run(tmp_path, "signal.raise_signal(signal.SIGINT)", executor="automation.py")


def test_a_signal_handler_of_the_program_is_kept(tmp_path: Path) -> None:
    setup = "signal.signal(signal.SIGINT, lambda *_: sys.exit('own handler'))"
    assert run(tmp_path, "signal.raise_signal(signal.SIGINT)", setup=setup) == "own handler\n"
