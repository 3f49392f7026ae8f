"""Every use of Pulumi's internals, with a self-check that reports an SDK that does not match.

The public API leaves these gaps (verified with SDK 3.272, CLI 3.26x to 3.276 and pulumi-kubernetes 4.34):

    needed                               internal that provides it                        if it is missing
    log lines attached to a resource     the Engine gRPC stub, `PULUMI_RPC_TOKEN`         standard error
    errors without a traceback           the name `traceback` in the server's module      warning
    whether the program has raised       local `ex` of `run_pulumi_func`                  one false warning
    URN of the current request           local `request` in the server's stack frame      refusal
    an end when the CLI is killed        engine address in argv                           refusal
    more than four concurrent requests   the server's thread pool                         refusal
    state of an Output, and a new one    its `future` and related methods, constructor    refusal
    unknown values                       `UNKNOWN`, `contains_unknowns`                   refusal
    inputs of a provider resource        its attributes, the `getResource` invoke         refusal
    final options of a child resource    its parent's list `_transformations`             refusal
    all keys of the stack config         two functions of `pulumi.runtime`                refusal
    a linear wait at the program's end   the list `rpcs` of the RPC manager               a slower command
    an early start of the providers      `_sync_await`, which runs the event loop         a slower command

"The server" is `python -m pulumi.dynamic`, the process in which Pulumi runs dynamic providers. Its internals are
checked by `Run.start`; those of the program's process are checked on first use, before the first resource that needs
them is registered. A unit test fails if another module uses any of them.

An incompatible SDK is refused before anything is written to an instance. It is therefore safe for pyproject.toml to
accept any later 3.x SDK (ADR 5).
"""

import asyncio
import atexit
import contextlib
import functools
import gc
import importlib
import importlib.metadata
import inspect
import math
import os
import re
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from types import FrameType, ModuleType
from typing import Any, NamedTuple

import grpc
import pulumi

from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.wait import Poll
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import UNKNOWN

#: The versions that the table above was verified with. Error messages recommend them.
VERIFIED_VERSIONS = {"pulumi": "3.272.0", "pulumi-kubernetes": "4.34.2"}
#: Exit code of a program that has logged its own error. With any other code, Pulumi adds "unhandled error" (ADR 2).
EXIT_ERROR_LOGGED = 32
#: Above Pulumi's default `--parallel` of four per CPU. The pool starts threads on demand.
MAX_CONCURRENT_REQUESTS = 256

_CALL_TIMEOUT_S = 2.0
_PROBE_INTERVAL_S = 0.25
_WATCH_INTERVAL_S = 0.5
#: How long an orphaned provider waits for running requests to stop before it exits anyway.
_ORPHAN_GRACE_S = 60.0
#: More turns of the event loop than the SDK needs to serialize a registration. An idle turn takes microseconds.
_TURNS_TO_SEND = 500
#: Allocations between two runs of the garbage collector. Nearly all objects of a program live until it ends.
_GC_THRESHOLD = 100_000


class PulumiCompatError(ValkeyctlError, pulumi.RunError):
    """The installed Pulumi lacks an internal that this module needs. Prints as three lines: what, cause and fix."""

    def __init__(self, what: str, cause: str) -> None:
        installed = ", ".join(f"{name} {_installed_version(name)}" for name in VERIFIED_VERSIONS)
        verified = " ".join(f"{name}=={version}" for name, version in VERIFIED_VERSIONS.items())
        super().__init__(
            what,
            cause=f"{cause} (installed: {installed})",
            remedy=f"Install the verified versions (`pip install {verified}`) and run Pulumi again.",
        )

    def __str__(self) -> str:
        return self.render()


def _installed_version(package: str) -> str:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return "unknown"


def _internal(module: ModuleType, name: str, purpose: str) -> Any:
    """Return an undocumented member of a module of the SDK. Raises PulumiCompatError if it is missing."""
    if not hasattr(module, name):
        raise PulumiCompatError(f"cannot {purpose}", f"the Pulumi SDK has no {module.__name__}.{name}")
    return getattr(module, name)


def plain_props(props: Mapping[str, Any]) -> dict[str, Any]:
    """Return `props` without the pickled provider, which the server adds back, and with unknown values as `UNKNOWN`."""
    return {key: _mark_unknowns(value) for key, value in props.items() if key != "__provider"}


def _mark_unknowns(value: Any) -> Any:
    if isinstance(value, type(_internal(pulumi, "UNKNOWN", "recognize unknown values"))):
        return UNKNOWN
    if isinstance(value, dict):
        return {key: _mark_unknowns(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_mark_unknowns(item) for item in value]
    return value


def read_stack_config() -> tuple[dict[str, str], frozenset[str]]:
    """Return the whole stack config as `namespace:key` -> text, and the keys that hold secrets.

    `pulumi.Config` cannot list keys, so it cannot detect a misspelled one. `pulumi.runtime` exports these functions.
    """
    read_values = _internal(pulumi.runtime, "get_config_env", "read the stack config")
    read_secret_keys = _internal(pulumi.runtime, "get_config_secret_keys_env", "read the stack config")
    return read_values(), frozenset(read_secret_keys())


def add_last_transformation(component: pulumi.Resource, transformation: pulumi.ResourceTransformation) -> None:
    """Run `transformation` on each later child of `component`, after those of its parents and of the stack.

    The resource option can only add one that runs before them. Raises PulumiCompatError.
    """
    inherited: Any = vars(component).get("_transformations")
    if not isinstance(inherited, list):
        raise PulumiCompatError(
            "cannot determine which fields a transformation ignores", "a resource has no list `_transformations`"
        )
    vars(component)["_transformations"] = [*inherited, transformation]


def adapt_program() -> None:
    """Adapt the process of our own program, never that of a user's. Call it from the main thread.

    The program exits at once on SIGINT, with a code that fails the run. After an error, the engine interrupts a program
    that is still registering resources, and the SDK would bury that error under its tracebacks. The providers run in
    another process, and are not affected (ADR 5).
    """
    # `sys.exit` would run the SDK's cleanup, which calls the engine that has just stopped.
    signal.signal(signal.SIGINT, lambda _signal, _frame: os._exit(EXIT_ERROR_LOGGED))
    gc.set_threshold(_GC_THRESHOLD)
    _skip_collection_at_exit()


def _skip_collection_at_exit() -> None:
    """Keep Python from collecting every class and module at exit. Pulumi waits for that, up to 0.3 s per process."""
    atexit.register(gc.freeze)


def start_providers() -> None:
    """Send the registrations so far, so that Pulumi starts their providers while the program declares the others.

    The SDK would send the first one when the program has ended. This runs the callbacks of Outputs in the middle of the
    program, so the components must not call it.
    """

    async def send() -> None:
        if stack := pulumi.runtime.get_root_resource():
            await stack.urn.future()  # Every registration names its parent.
        for _ in range(_TURNS_TO_SEND):
            await asyncio.sleep(0)

    if run_event_loop_until := getattr(sys.modules.get("pulumi.runtime.sync_await"), "_sync_await", None):
        run_event_loop_until(send())


def await_registrations_first() -> None:
    """Make the SDK await the registrations before the Outputs when the program ends. Call it from a component.

    The SDK does that only if it knows of an RPC, and in a synchronous program none has begun by then. It then walks all
    pending Outputs each time that one finishes, in quadratic time. One finished RPC in its list prevents that.
    """
    finished = asyncio.get_event_loop().create_future()
    finished.set_result(None)
    runtime: Any = pulumi.runtime
    with contextlib.suppress(AttributeError):
        runtime.settings.SETTINGS.rpc_manager.rpcs.append(finished)


class OutputState(NamedTuple):
    """The result of an Output. `value` is None if it is not `known`, and `resources` are its dependencies."""

    value: Any
    known: bool = True
    secret: bool = False
    resources: frozenset[pulumi.Resource] = frozenset()


#: The undocumented methods of `Output` that this module calls, with the parameters that it passes.
_OUTPUT_METHODS = {
    "__init__": ["resources", "future", "is_known", "is_secret"],
    "future": ["with_unknowns"],
    "is_known": [],
    "is_secret": [],
    "resources": [],
}


@functools.cache
def _check_output_class() -> None:
    """Raise PulumiCompatError if `Output` has changed.

    This inspects the class. An Output object returns another Output for any missing attribute, which hides the problem.
    """
    for name, parameters in _OUTPUT_METHODS.items():
        method = getattr(pulumi.Output, name, None)
        if not callable(method) or list(inspect.signature(method).parameters)[1 : len(parameters) + 1] != parameters:
            raise PulumiCompatError(
                "cannot determine whether a value is known or secret",
                f"the Pulumi SDK has no Output.{name}({', '.join(parameters)})",
            )


async def state_of(value: pulumi.Output[Any] | Awaitable[Any]) -> OutputState:
    """Wait for an Output or an awaitable. `apply` would not reveal its secretness and its dependencies."""
    _check_output_class()
    output = value if isinstance(value, pulumi.Output) else pulumi.Output.from_input(value)
    known, resources = await output.is_known(), frozenset(await output.resources())
    return OutputState(await output.future() if known else None, known, await output.is_secret(), resources)


def output_of(state: Awaitable[OutputState]) -> pulumi.Output[Any]:
    """Return an Output with exactly this state. `apply` cannot remove dependencies."""
    _check_output_class()
    result = asyncio.ensure_future(state)

    def read(part: Callable[[OutputState], Any]) -> asyncio.Future[Any]:
        async def wait() -> Any:
            return part(await result)

        return asyncio.ensure_future(wait())

    return pulumi.Output(
        read(lambda one: set(one.resources)),
        read(lambda one: one.value),
        read(lambda one: one.known),
        read(lambda one: one.secret),
    )


class ProviderInputs:
    """The inputs that a program passed to a provider resource. The SDK has no public accessor for them."""

    def __init__(self, provider: pulumi.ProviderResource) -> None:
        """Check the SDK. Raises PulumiCompatError."""
        _check_output_class()
        self._provider = provider
        self._invoke = _internal(pulumi.runtime, "invoke_async", "read the inputs of the Kubernetes provider")
        self._contains_unknowns = _internal(pulumi, "contains_unknowns", "recognize unknown values")

    def from_attribute(self, name: str) -> pulumi.Output[Any]:
        """Return an input with a one-word name, or None if the program omitted it. A secret stays secret.

        In a preview the SDK marks an omitted input as unknown, which would make everything derived from it unknown.
        Only an input that really is unknown has the unknown marker as its value, so the value decides here.

        Raises PulumiCompatError if the attribute is missing. Treating it as omitted could select the wrong cluster.
        """
        attribute: Any = vars(self._provider).get(name)
        if not isinstance(attribute, pulumi.Output):
            raise PulumiCompatError(
                f"cannot read `{name}` of the Kubernetes provider", "the provider resource has no such attribute"
            )
        value = asyncio.ensure_future(attribute.future(with_unknowns=True))
        return pulumi.Output(attribute.resources(), value, self._is_known(value), attribute.is_secret())

    def from_engine(self, name: str) -> pulumi.Output[Any]:
        """Return a non-secret input by its camelCase name, or None if the program omitted it.

        The SDK keeps no value for an input whose name has several words, so this one comes from the engine.
        """

        async def read() -> Any:
            return (await self._state).get(name)

        value = asyncio.ensure_future(read())
        return pulumi.Output(self._provider.urn.resources(), value, self._is_known(value))

    @functools.cached_property
    def _state(self) -> asyncio.Future[Mapping[str, Any]]:
        return asyncio.ensure_future(self._read_state())

    async def _read_state(self) -> Mapping[str, Any]:
        result = await self._invoke("pulumi:pulumi:getResource", {"urn": await self._provider.urn.future()})
        if "state" not in (result or {}):
            raise PulumiCompatError(
                "cannot read the inputs of the Kubernetes provider", "pulumi:pulumi:getResource returned no state"
            )
        return result["state"]

    async def _is_known(self, value: asyncio.Future[Any]) -> bool:
        return not self._contains_unknowns(await value)


class EngineConnection:
    """The provider process's connection to the Pulumi engine: sends log lines, and detects that the CLI has exited.

    `pulumi.log` has no engine connection in a provider process, and nothing ends that process when the CLI is killed
    (ADR 5). Thread-safe.
    """

    def __init__(self, address: str) -> None:
        """Prepare a client for the engine at `host:port`; connects on first use."""
        self._address = address
        self._lock = threading.Lock()
        self._probed_at = float("-inf")
        self._alive = True
        self._running_requests = 0
        # From CLI 3.283, `PULUMI_GRPC_AUTH=require` makes the engine reject a call without the token of this run.
        token = os.environ.get("PULUMI_RPC_TOKEN")
        self._metadata = [("authorization", f"Bearer {token}")] if token else []
        try:
            proto = importlib.import_module("pulumi.runtime.proto")
            self._log_request = proto.LogRequest
            self._log = proto.EngineStub(grpc.insecure_channel(address)).Log
            self._log_request(severity="INFO", message="", urn="", ephemeral=False)  # Raises for an unknown field.
        except (ImportError, AttributeError, TypeError, ValueError) as error:
            self._log = None
            problem = PulumiCompatError("cannot show messages under their resource", f"`Log` has changed: {error}")
            sys.stderr.write(f"{problem}\n")

    def log(self, message: str, severity: str, urn: str, *, ephemeral: bool) -> None:
        """Send a log line. Never raises, because a lost line must not abort the operation.

        If the engine does not take a line that would stay in the output, the line goes to standard error, which Pulumi
        shows under the stack.
        """
        if self._log is not None:
            request = self._log_request(severity=severity, message=message, urn=urn, ephemeral=ephemeral)
            with contextlib.suppress(grpc.RpcError):
                self._log(request, timeout=_CALL_TIMEOUT_S, metadata=self._metadata)
                return
        if severity == "DEBUG" or ephemeral:
            return
        resource = urn.rpartition("::")[2]
        label = "warning" if severity == "WARNING" else ""
        with contextlib.suppress(OSError):  # The pipe closes when the CLI exits.
            sys.stderr.write(": ".join(filter(None, (label, resource, message))) + "\n")

    def alive(self) -> bool:
        """Return whether the engine still accepts connections. Probes at most four times per second."""
        with self._lock:
            now = time.monotonic()
            if self._alive and now - self._probed_at >= _PROBE_INTERVAL_S:
                self._probed_at = now
                self._alive = _accepts_connections(self._address)
            return self._alive

    @contextlib.contextmanager
    def serving(self) -> Generator[None]:
        """Wrap a request, so that `exit_when_orphaned` waits for it."""
        with self._lock:
            self._running_requests += 1
        try:
            yield
        finally:
            with self._lock:
                self._running_requests -= 1

    def exit_when_orphaned(self) -> None:
        """Block until the CLI has exited and the running requests have stopped, then exit the process."""
        Poll("the Pulumi CLI to exit", math.inf, _WATCH_INTERVAL_S).until(lambda: not self.alive())
        Poll("requests to stop", _ORPHAN_GRACE_S, _WATCH_INTERVAL_S / 5).until(lambda: not self._running_requests)
        # The server's main thread waits forever, and sys.exit would end only this thread.
        os._exit(0)


class PulumiEngine(Engine):
    """The Pulumi engine as one request uses it.

    Without a `connection`, the engine counts as alive and messages go to standard error. Without a `urn`, Pulumi shows
    them under the stack instead of the resource.
    """

    def __init__(self, connection: EngineConnection | None, urn: str = "", *, in_refresh: bool = False) -> None:
        self._connection = connection
        self._urn = urn
        self._in_refresh = in_refresh
        self._last_progress: str | None = None

    def log_planned(self, line: str, *, warn: bool = False) -> None:
        """Log a planned change, as a warning if `warn` is set.

        A refresh compares with the previous inputs, and the preview that follows it reports the real plan. Its lines
        therefore go to the debug log.
        """
        if self._in_refresh:
            self.debug(f"drift: {line}")
        elif warn:
            self.warn(f"to do: {line}")
        else:
            self.info(f"to do: {line}")

    def debug(self, message: str) -> None:
        """Log a line that only `pulumi --debug` shows."""
        self._log(message, "DEBUG", ephemeral=False)

    def info(self, message: str) -> None:
        """Log a line that stays in the output."""
        self._log(message, "INFO", ephemeral=False)

    def warn(self, message: str) -> None:
        """Log a warning that stays in the output."""
        self._log(message, "WARNING", ephemeral=False)

    def progress(self, message: str) -> None:
        """Show a progress line, which the next one replaces, unless it is shown already."""
        if self._last_progress != message:
            self._last_progress = message
            self._log(message, "INFO", ephemeral=True)

    def check_interrupted(self) -> None:
        """Raise ReconcileInterruptedError if the CLI has exited.

        The result would be lost, and another `up` may have started.
        """
        if self._connection is not None and not self._connection.alive():
            raise ReconcileInterruptedError(
                "the Pulumi CLI has exited",
                remedy="Run `pulumi up` again; it resumes where it stopped. "
                "If the stack is locked, run `pulumi cancel` first.",
            )

    def _log(self, message: str, severity: str, *, ephemeral: bool) -> None:
        if self._connection is None:
            sys.stderr.write(f"{message}\n")
        else:
            self._connection.log(message, severity, self._urn, ephemeral=ephemeral)


def has_program_failed(task: asyncio.Task[Any]) -> bool:
    """Return whether the program in `task` has raised an exception, and the SDK only waits for its registrations."""
    graph = asyncio.capture_call_graph(task)
    frames = [entry.frame for entry in graph.call_stack] if graph else []
    return any(frame.f_code.co_name == "run_pulumi_func" and frame.f_locals.get("ex") is not None for frame in frames)


def _accepts_connections(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        with socket.create_connection((host.strip("[]"), int(port)), timeout=_CALL_TIMEOUT_S):
            return True
    except TimeoutError:
        return True  # A busy engine times out; one that has exited refuses the connection.
    except OSError:
        return False


def adapt_server() -> EngineConnection:
    """Adapt Pulumi's server to our providers, connect to the engine, and make this process exit after it.

    Call it on a thread that serves a request. Raises PulumiCompatError if an update would not be safe.
    """
    try:
        _hide_tracebacks()
    except PulumiCompatError as error:
        sys.stderr.write(f"{error}\n")
    _skip_collection_at_exit()
    _enlarge_thread_pool()
    _check_request_urn()
    return _connect_to_engine()


def parse_engine_address(arguments: Sequence[str]) -> str | None:
    """Return the engine's `host:port` from a plugin's command-line arguments, or None if there is none.

    The engine puts `--logtostderr`, `-v=N` and `--tracing ENDPOINT` first (`buildPluginArguments` in Pulumi's
    plugin.go). The tracing endpoint can look like an address too.
    """
    for previous, argument in zip(["", *arguments], arguments, strict=False):
        if previous != "--tracing" and re.fullmatch(r"[\w\[][\w.:\[\]-]*:\d+", argument):
            return argument
    return None


def _connect_to_engine() -> EngineConnection:
    """Connect to the engine, and make this process exit after it. Raises PulumiCompatError."""
    address = parse_engine_address(sys.argv[1:])
    if address is None:
        raise PulumiCompatError(
            "cannot show progress, or stop when the Pulumi CLI is killed",
            "the Pulumi CLI passed no engine address to the server for dynamic providers",
        )
    connection = EngineConnection(address)
    threading.Thread(target=connection.exit_when_orphaned, name="orphan-watch", daemon=True).start()
    return connection


def _call_stack() -> Iterator[FrameType]:
    frame = inspect.currentframe()
    while frame is not None:
        yield frame
        frame = frame.f_back


def find_request_urn() -> str | None:
    """Return the URN in the gRPC request that this thread serves, or None if no such request is on the call stack."""
    for frame in _call_stack():
        if frame.f_globals.get("__name__") == "__main__":
            urn = getattr(frame.f_locals.get("request"), "urn", None)
            if isinstance(urn, str):
                return urn
    return None


def _check_request_urn() -> None:
    if find_request_urn() is None:
        raise PulumiCompatError(
            "cannot determine the URN of a resource, which distinguishes a moved instance from a deleted one",
            "the server for dynamic providers has no `request.urn` on its call stack",
        )


def _enlarge_thread_pool() -> None:
    """Raise the server's limit of four threads.

    A rollout or slot migration occupies a thread until it ends. Four of them would block every other resource,
    including those of an instance whose writes are paused. Only the worker thread's frame refers to the pool.
    """
    for frame in _call_stack():
        reference: Any = frame.f_locals.get("executor_reference")  # in concurrent.futures.thread
        pool = reference() if callable(reference) else None
        if isinstance(pool, ThreadPoolExecutor) and "_max_workers" in vars(pool):
            vars(pool)["_max_workers"] = MAX_CONCURRENT_REQUESTS
            return
    raise PulumiCompatError(
        "cannot update more than four Valkey resources at a time, which can prolong a write pause",
        f"the thread pool of the server for dynamic providers was not found under Python {sys.version.split()[0]}",
    )


class _TracebackProxy:
    """Replacement for the `traceback` module that formats a ValkeyctlError as its message alone."""

    def format_exc(self, limit: int | None = None, chain: bool = True) -> str:  # noqa: FBT001, FBT002 - stdlib signature
        error = sys.exc_info()[1]
        return error.render() if isinstance(error, ValkeyctlError) else traceback.format_exc(limit, chain)

    def __getattr__(self, name: str) -> Any:
        return getattr(traceback, name)


def _hide_tracebacks() -> None:
    """Make the server report a ValkeyctlError without a traceback. Other exceptions are bugs and keep theirs.

    The server answers every exception with `traceback.format_exc()` and has no hook, so its own reference to the module
    is replaced. The standard library is unchanged (ADR 5).
    """
    server = vars(sys.modules["__main__"])
    if server.get("traceback") is not traceback and not isinstance(server.get("traceback"), _TracebackProxy):
        raise PulumiCompatError(
            "cannot hide Python tracebacks in error messages",
            "the server for dynamic providers does not import `traceback`",
        )
    server["traceback"] = _TracebackProxy()
