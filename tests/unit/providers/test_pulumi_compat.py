"""Tests of `pulumi_compat`, mostly against the real server for dynamic providers and a fake engine."""

import ast
import re
import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import grpc
import pulumi
import pulumi_kubernetes as kubernetes
import pytest
from pulumi.dynamic.dynamic import serialize_provider
from pulumi.runtime.proto import provider_pb2, provider_pb2_grpc

from tests.support.budget import variants
from tests.unit.components.recording import record
from tests.unit.providers.fake_engine import ROOT, TIMEOUT_S, FakeEngine
from tests.unit.providers.scripted_provider import USER_ERROR, ScriptedProvider
from valkeyctl.providers import pulumi_compat
from valkeyctl.providers.pulumi_compat import (
    EngineConnection,
    ProviderInputs,
    PulumiCompatError,
    PulumiEngine,
    parse_engine_address,
)

URN = "urn:pulumi:dev::valkey::pulumi-python:dynamic/valkey:SlotAssignment::sessions"
#: What the engine passes before its address for `--logflow -v=9 --logtostderr --tracing ...`.
DEBUG_FLAGS = ("--logtostderr", "-v=9", "--tracing", "127.0.0.1:9")


@pytest.fixture
def fake_engine() -> Iterator[FakeEngine]:
    started = FakeEngine()
    yield started
    started.stop()


@contextmanager
def provider_process(*arguments: str, script: Path | None = None) -> Iterator[tuple[subprocess.Popen[bytes], Any]]:
    """Start Pulumi's server for dynamic providers, or `script` instead. Yields the process and a gRPC client."""
    process = subprocess.Popen(
        [sys.executable, "-u", *([str(script)] if script else ["-m", "pulumi.dynamic"]), *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        cwd=ROOT,
        env={"PATH": "/usr/bin:/bin", "PYTHONPATH": str(ROOT), "PULUMI_PROJECT": "valkey"},
    )
    assert process.stdout is not None
    with process:
        try:
            with grpc.insecure_channel(f"127.0.0.1:{int(process.stdout.readline())}") as channel:
                yield process, provider_pb2_grpc.ResourceProviderStub(channel)
        finally:
            process.kill()


def modified_server(folder: Path, pattern: str, replacement: str) -> Path:
    """Copy the SDK's server with a regular expression replaced, to simulate another SDK version."""
    source, count = re.subn(pattern, replacement, (Path(pulumi.__file__).parent / "dynamic/__main__.py").read_text())
    assert count
    script = folder / "server.py"
    script.write_text(source)
    return script


def with_props(request: Any, *fields: str, **props: Any) -> Any:
    for field in fields or ("properties",):
        getattr(request, field).update({"__provider": serialize_provider(ScriptedProvider()), **props})
    return request


def create(stub: Any, **props: Any) -> Any:
    return stub.Create(with_props(provider_pb2.CreateRequest(urn=URN), **props), timeout=TIMEOUT_S)


def start_slow_create(stub: Any) -> Any:
    return stub.Create.future(with_props(provider_pb2.CreateRequest(urn=URN), steps=300), timeout=TIMEOUT_S)


def delete(stub: Any, instance: str, file: Path) -> None:
    stub.Delete(
        with_props(provider_pb2.DeleteRequest(id="id", urn=URN), instance=instance, file=str(file)), timeout=TIMEOUT_S
    )


def assert_what_cause_fix(message: str, what: str) -> None:
    first, cause, fix = message.splitlines()
    assert what in first
    assert cause.startswith("  cause: ")
    assert fix.startswith("  fix: ")
    assert "pulumi==" in fix


@pytest.mark.parametrize(
    ("pattern", "replacement", "what"),
    [
        (r"\brequest\b", "message", "URN"),
        (r"server\.start\(\)", "del sys.argv[1:]; server.start()", "CLI is killed"),
        (r"server\.start\(\)", "futures.ThreadPoolExecutor = type('Other', (), {}); server.start()", "more than four"),
    ],
    ids=["URN", "engine address", "thread pool"],
)
def test_a_server_without_an_essential_internal_refuses_every_request(
    fake_engine: FakeEngine, tmp_path: Path, pattern: str, replacement: str, what: str
) -> None:
    data = tmp_path / "data"
    data.touch()
    with provider_process(fake_engine.address, script=modified_server(tmp_path, pattern, replacement)) as (_, stub):
        with pytest.raises(grpc.RpcError) as first:
            create(stub)
        with pytest.raises(grpc.RpcError) as second:
            delete(stub, "removed", data)
    assert_what_cause_fix(first.value.details(), what)
    assert second.value.details() == first.value.details()
    assert data.exists()


def test_a_server_without_the_cosmetic_internals_works_and_still_exits(fake_engine: FakeEngine, tmp_path: Path) -> None:
    removal = "del proto.EngineStub, globals()['traceback']; server.start()"
    script = modified_server(tmp_path, r"server\.start\(\)", removal)
    with provider_process(fake_engine.address, script=script) as (process, stub):
        create(stub, action="log")
        fake_engine.stop()
        shown = process.communicate(timeout=TIMEOUT_S)[1].decode()
    for text in ("cannot hide Python tracebacks", "cannot show messages", "joined 2 nodes"):
        assert text in shown


@pytest.mark.parametrize("method", ["__init__", "future", "is_known", "is_secret", "resources"])
def test_a_changed_output_class_is_reported(monkeypatch: pytest.MonkeyPatch, method: str) -> None:
    monkeypatch.delattr(pulumi.Output, method)
    pulumi_compat._check_output_class.cache_clear()
    with pytest.raises(PulumiCompatError, match=f"Output.{method}") as raised:
        pulumi_compat.output_of(mock.Mock())
    assert_what_cause_fix(str(raised.value), "known or secret")


@pytest.mark.parametrize(
    ("internal", "use"),
    [
        ("pulumi.UNKNOWN", lambda: ScriptedProvider().create({"instance": "sessions"})),
        ("pulumi.contains_unknowns", lambda: ProviderInputs(mock.Mock())),
        ("pulumi.runtime.invoke_async", lambda: ProviderInputs(mock.Mock())),
        ("pulumi.runtime.get_config_env", pulumi_compat.read_stack_config),
        ("pulumi.runtime.get_config_secret_keys_env", pulumi_compat.read_stack_config),
    ],
)
def test_a_missing_member_of_the_sdk_is_reported(monkeypatch: pytest.MonkeyPatch, internal: str, use: Any) -> None:
    monkeypatch.delattr(internal)
    with pytest.raises(PulumiCompatError, match=internal) as raised:
        use()
    assert_what_cause_fix(str(raised.value), "cannot")


def test_missing_provider_state_is_not_treated_as_omitted_input(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pulumi.runtime.invoke_async", mock.AsyncMock(return_value={}))
    with pytest.raises(PulumiCompatError, match="getResource"):
        record(lambda: {"value": ProviderInputs(kubernetes.Provider("mine")).from_engine("deleteUnreachable")})


def test_missing_provider_attribute_is_not_treated_as_omitted_input() -> None:
    def program() -> None:
        provider = kubernetes.Provider("mine", context="prod")
        del vars(provider)["context"]
        ProviderInputs(provider).from_attribute("context")

    with pytest.raises(PulumiCompatError, match="`context`"):
        record(program)


@pytest.mark.parametrize(
    ("arguments", "address"),
    [
        (["127.0.0.1:4000"], "127.0.0.1:4000"),
        (["-v=9", "[::1]:4000"], "[::1]:4000"),
        ([*DEBUG_FLAGS, "localhost:4000"], "localhost:4000"),
        (["--tracing", "tcp://127.0.0.1:9411", "127.0.0.1:4000", "--later-flag"], "127.0.0.1:4000"),
        (DEBUG_FLAGS, None),
        ([], None),
    ],
)
def test_the_engine_address_is_found_among_flags(arguments: list[str], address: str | None) -> None:
    assert parse_engine_address(arguments) == address


@pytest.mark.parametrize("flags", variants([(), DEBUG_FLAGS], quick=[DEBUG_FLAGS]))
def test_log_lines_carry_the_urn_and_the_self_check_is_silent(fake_engine: FakeEngine, flags: tuple[str, ...]) -> None:
    with provider_process(*flags, fake_engine.address) as (_process, stub):
        create(stub, action="log")
    assert fake_engine.lines == [("halfway", URN, True), ("joined 2 nodes", URN, False)]


def test_log_lines_carry_the_token_of_the_run(fake_engine: FakeEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_engine.token = secrets.token_urlsafe()
    monkeypatch.setenv("PULUMI_RPC_TOKEN", fake_engine.token)
    PulumiEngine(EngineConnection(fake_engine.address), URN).warn("discards 3 keys")
    assert fake_engine.lines == [("discards 3 keys", URN, False)]


def test_lines_that_the_engine_rejects_go_to_standard_error(
    fake_engine: FakeEngine, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_engine.token = secrets.token_urlsafe()
    engine = PulumiEngine(EngineConnection(fake_engine.address), URN)
    engine.debug("CLUSTER MEET")
    engine.progress("halfway")
    engine.log_planned("add 1 shard")
    engine.warn("discards 3 keys")
    assert capsys.readouterr().err == "sessions: to do: add 1 shard\nwarning: sessions: discards 3 keys\n"
    monkeypatch.setattr(sys, "stderr", mock.Mock(write=mock.Mock(side_effect=BrokenPipeError)))
    engine.warn("the CLI has exited")


def test_a_user_error_has_no_traceback_but_a_bug_does(fake_engine: FakeEngine) -> None:
    with provider_process(fake_engine.address) as (_process, stub):
        with pytest.raises(grpc.RpcError) as user_error:
            create(stub, action="user error")
        assert user_error.value.details() == USER_ERROR.render()
        with pytest.raises(grpc.RpcError) as bug:
            create(stub, action="bug")
        assert "Traceback (most recent call last)" in bug.value.details()
        assert "KeyError: 'a bug'" in bug.value.details()


def test_the_diff_of_a_refresh_is_recognized_without_a_urn(fake_engine: FakeEngine) -> None:
    with provider_process(fake_engine.address) as (_process, stub):

        def diff() -> str:
            stub.Diff(with_props(provider_pb2.DiffRequest(id="id"), "olds", "news"), timeout=TIMEOUT_S)
            return fake_engine.lines[-1][0]

        assert diff() == "to do: switch over"
        stub.Read(with_props(provider_pb2.ReadRequest(id="id"), "properties", "inputs"), timeout=TIMEOUT_S)
        assert diff() == "drift: switch over"
        stub.Check(with_props(provider_pb2.CheckRequest(), "olds", "news"), timeout=TIMEOUT_S)
        assert diff() == "to do: switch over"


def test_running_work_stops_when_the_engine_exits(fake_engine: FakeEngine) -> None:
    with provider_process(fake_engine.address) as (process, stub):
        create(stub)
        running = start_slow_create(stub)
        time.sleep(1)
        assert not running.done()
        fake_engine.stop()
        with pytest.raises(grpc.RpcError):
            running.result(timeout=TIMEOUT_S / 2)
        process.wait(timeout=TIMEOUT_S / 2)


def test_slow_requests_do_not_block_others(fake_engine: FakeEngine) -> None:
    """The server has four threads by default, and a whole rollout is one request."""
    with provider_process(fake_engine.address) as (_process, stub):
        create(stub)
        rollouts = [start_slow_create(stub) for _ in range(12)]
        create(stub)
        assert not any(rollout.done() for rollout in rollouts)


#: Submodules of the SDK, other than `pulumi.dynamic`; private names; and the means of reaching into the server.
INTERNAL_NAME = re.compile(
    r"""pulumi\.(runtime|output|resource|invoke|metadata|provider)\b
    | pulumi\w*(\.\w+)*\._
    | pulumi\.dynamic\.dynamic\b
    | pulumi\.(UNKNOWN|contains_unknowns)$
    | grpc\b
    | inspect\.(currentframe|stack)$
    | sys\._getframe$""",
    re.VERBOSE,
)
#: Members of frames and of `Output` that are not public API.
INTERNAL_ATTRIBUTES = {"f_locals", "f_back", "future", "is_known", "_future", "_is_known", "_is_secret", "_resources"}
#: A file without any of these has nothing to report. Parsing every file would take seconds.
INTERNAL_WORDS = (
    *("import pulumi", "from pulumi", "pulumi.", "pulumi:", "Output(", "__provider", "grpc", "inspect", "_getframe"),
    *(f".{name}" for name in INTERNAL_ATTRIBUTES),
)


def internals_used(source: str) -> list[str]:
    """Return the imports, attributes, calls and strings in `source` that depend on Pulumi's internals."""
    if not any(word in source for word in INTERNAL_WORDS):
        return []
    names: list[str] = []
    found: list[str] = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import():
                names += [alias.name for alias in node.names]
            case ast.ImportFrom():
                names += [f"{node.module}.{alias.name}" for alias in node.names]
            case ast.Attribute(attr=attribute) if attribute in INTERNAL_ATTRIBUTES:
                found.append(attribute)
            case ast.Attribute(value=ast.Name() | ast.Attribute()):
                names.append(ast.unparse(node))
            case ast.Call(func=ast.Name(id="Output") | ast.Attribute(attr="Output")):
                found.append("Output()")
            case ast.Constant(value=str(text)) if text.startswith(("pulumi:pulumi:", "pulumi.runtime", "__provider")):
                found.append(text)
            case _:
                pass
    return found + [name for name in names if INTERNAL_NAME.match(name)]


def test_only_pulumi_compat_uses_pulumi_internals() -> None:
    files = [
        ROOT / "__main__.py",
        *ROOT.glob("components/valkey_components/**/*.py"),
        *ROOT.glob("components/valkeyctl/**/*.py"),
    ]
    users = {file: used for file in files if (used := internals_used(file.read_text()))}
    assert users.pop(Path(pulumi_compat.__file__).resolve())
    assert users == {}
