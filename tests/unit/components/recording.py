"""A mock Pulumi engine that runs a program and records its resource registrations without creating anything."""

import asyncio
import copy
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, ClassVar
from unittest import mock

import pulumi
from google.protobuf.json_format import MessageToDict
from pulumi.runtime import mocks, rpc, settings
from pulumi.runtime.proto import source_pb2

from tests.support.specs import IN_MEMORY
from valkey_components import ClusterArgs, FailoverArgs, ReplicaArgs, SentinelArgs, ValkeySentinel, create_instance

#: The signature key that marks a secret in serialized inputs.
SECRET = rpc._special_sig_key
ARCHITECTURES = ("cluster", "failover", "replica")
#: The default organization, project and stack of a program.
STACK = "acme/valkey/dev"


@dataclass(frozen=True)
class Registered:
    """One resource registration. Secrets in `inputs` are unwrapped, and other resources appear as their `label`."""

    type: str
    name: str
    inputs: dict[str, Any]
    secret: frozenset[str]
    parent: str
    provider: str
    depends_on: frozenset[str]
    ignore_changes: tuple[str, ...]
    #: None if the program does not set the option, in which case the parent's value applies.
    retain_on_delete: bool | None
    #: None if neither the resource nor one of its ancestors sets the option.
    protect: bool | None = None
    #: Type aliases of the resource. Its children inherit them.
    also_of_type: tuple[str, ...] = ()
    #: The names in the resource's aliases.
    also_named: tuple[str, ...] = ()
    #: The resources on which individual inputs depend.
    property_dependencies: frozenset[str] = frozenset()
    #: The size of the registration, which includes the inputs and the URNs of all dependencies.
    size_bytes: int = 0

    @property
    def kind(self) -> str:
        """Return the last part of the type token, e.g. "StatefulSet", or "Provider" for a provider."""
        return "Provider" if self.type.startswith("pulumi:providers:") else self.type.split(":")[-1]

    @property
    def label(self) -> str:
        return f"{self.kind} {self.name}"


@dataclass(frozen=True)
class Program:
    """The resources that a program registered, sorted by label, its outputs, and the warnings that it logged."""

    resources: list[Registered]
    outputs: dict[str, Any]
    warnings: list[str]

    def __iter__(self) -> Iterator[Registered]:
        return iter(self.resources)

    def __getitem__(self, label: str) -> Registered:
        matches = [resource for resource in self.resources if resource.label == label]
        assert len(matches) == 1, f"{label}: {len(matches)} of {[resource.label for resource in self.resources]}"
        return matches[0]

    def of(self, kind: str) -> list[Registered]:
        """Return the resources of a kind by name."""
        return [resource for resource in self.resources if resource.kind == kind]

    def template(self, workload: str = "sessions-s0") -> dict[str, Any]:
        """Return the Pod template of a StatefulSet."""
        return self[f"StatefulSet {workload}"].inputs["spec"]["template"]

    def below(self, label: str) -> set[str]:
        """Return the labels of all direct and transitive dependencies of a resource."""
        dependencies: set[str] = set()
        pending = [label]
        while pending:
            added = self[pending.pop()].depends_on - dependencies
            dependencies |= added
            pending += added
        return dependencies


class Engine(mocks.Mocks):
    """Mocks that echo the inputs, and add plausible outputs for this project's dynamic resources."""

    #: What the `check` of each `Preflight` has found in the cluster.
    preflight: ClassVar[dict[str, Any]] = {}
    #: The digest that the `check` of each `PodCode` has selected.
    bytecode: ClassVar[str] = ""

    def new_resource(self, args: mocks.MockResourceArgs) -> tuple[str, dict[str, Any]]:
        outputs = dict(args.inputs)
        if args.typ.startswith("kubernetes:") and "spec" in outputs:
            outputs["spec"] = {}  # The SDK is slow to convert it, and without a generation no component uses it.
        if args.typ.endswith(":SlotAssignment"):
            outputs |= {"phase": "Ready", "layout": {"s0": "0-16383"}, "server_version": "9.1.2"}
        if args.typ.endswith(":PrimaryAssignment"):
            outputs |= {"phase": "Ready", "primary": f"{args.name}-s0-0", "server_version": "9.1.2"}
        if args.typ.endswith(":Preflight"):
            outputs |= self.preflight
        if args.typ.endswith(":PodCode"):
            outputs["bytecode"] = self.bytecode
        return f"{args.name}-id", outputs

    def call(self, args: mocks.MockCallArgs) -> dict[str, Any]:
        raise AssertionError(f"unexpected provider function call: {args.token}")


def record(
    program: Callable[[], dict[str, pulumi.Output[Any]] | None], *, preview: bool = False, stack: str = STACK
) -> Program:
    """Run `program` against the mocks. The values that it returns are resolved and become the outputs."""
    organization, project, stack_name = stack.split("/")
    requests: list[Any] = []
    # An `Output` is bound to the event loop that created it, so each program gets a new loop.
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    mocks.set_mocks(Engine(), project=project, stack=stack_name, preview=preview, organization=organization)
    monitor = settings.get_monitor()
    register = monitor.RegisterResource

    def record_request(request: Any) -> Any:
        requests.append(request)
        return register(request)

    monitor.RegisterResource = record_request
    outputs: dict[str, Any] = {}

    def run() -> Any:
        returned = program() or {}
        return pulumi.Output.all(**returned).apply(outputs.update)

    try:
        with (
            mock.patch.object(pulumi.log, "warn", wraps=pulumi.log.warn) as warn,
            # The SDK would add pytest's deep call stack to every registration, which is slow and changes its size.
            mock.patch("pulumi.runtime.resource._get_stack_trace", source_pb2.StackTrace),
        ):
            pulumi.runtime.test(run)()
    finally:
        _discard_pending_tasks(loop)
        loop.close()
        asyncio.set_event_loop(asyncio.new_event_loop())
    # Omit the stack resource: it is registered only once per test process.
    resources = [_registered(request) for request in requests if request.type != "pulumi:pulumi:Stack"]
    # Independent resources register from several threads, in any order.
    resources.sort(key=lambda one: (one.label, one.type, one.parent))
    return Program(resources, outputs, [call.args[0] for call in warn.call_args_list])


def declare(architecture: str = "replica", name: str = "sessions", **spec: Any) -> Program:
    """Record one instance, by default without volumes, or a set of Sentinels for the architecture `sentinel`."""
    if architecture == "sentinel":
        return record(lambda: dict(ValkeySentinel(name, SentinelArgs.model_validate(spec)).summary))
    model = {"cluster": ClusterArgs, "failover": FailoverArgs, "replica": ReplicaArgs}[architecture]
    args = model.model_validate(IN_MEMORY | spec)
    return record(lambda: dict(create_instance(name, args).summary))


_DECLARED: dict[str, Program] = {}


def declare_once(architecture: str = "replica", **spec: Any) -> Program:
    """Return a copy of the first result of `declare` for these arguments. Not for a test that patches the program."""
    key = repr((architecture, spec))
    if key not in _DECLARED:
        _DECLARED[key] = declare(architecture, **spec)
    return copy.deepcopy(_DECLARED[key])


def _discard_pending_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Cancel what a failed program leaves behind. As in Pulumi's language host, its other errors are not logged."""
    loop.set_exception_handler(lambda *_: None)
    while pending := asyncio.all_tasks(loop):
        for task in pending:
            task.cancel()
        loop.run_until_complete(asyncio.wait(pending))
    settings.SETTINGS.rpc_manager.clear()
    settings.SETTINGS.outputs.clear()


def _registered(request: Any) -> Registered:
    raw: dict[str, Any] = MessageToDict(request.object)
    inputs = {key: _plain(value) for key, value in raw.items()}
    if request.type.startswith("kubernetes:"):
        # pulumi-kubernetes 4.30 and later keep a null, which is then a difference in every preview.
        nulls = list(_null_paths(inputs))
        assert not nulls, f"{request.type} {request.name} has null inputs: {nulls}"
    return Registered(
        type=request.type,
        name=request.name,
        inputs=inputs,
        secret=frozenset(key for key, value in raw.items() if isinstance(value, dict) and SECRET in value),
        parent=_label(request.parent),
        # A provider reference has the form `<urn>::<id>`.
        provider=_label(request.provider.rsplit("::", 1)[0]) if request.provider else "",
        depends_on=frozenset(_label(urn) for urn in request.dependencies),
        ignore_changes=tuple(request.ignoreChanges),
        retain_on_delete=request.retainOnDelete if request.HasField("retainOnDelete") else None,
        protect=request.protect if request.HasField("protect") else None,
        also_of_type=tuple(alias.spec.type for alias in request.aliases),
        also_named=tuple(alias.spec.name for alias in request.aliases if alias.spec.name),
        size_bytes=request.ByteSize(),
        property_dependencies=frozenset(
            _label(urn) for one in request.propertyDependencies.values() for urn in one.urns
        ),
    )


def _null_paths(value: Any, path: str = "") -> Iterator[str]:
    if value is None:
        yield path
    elif isinstance(value, dict | list):
        for key, part in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _null_paths(part, f"{path}/{key}")


def _label(urn: str) -> str:
    if not urn:
        return ""
    *_, types, name = urn.split("::")
    last = types.split("$")[-1]
    return f"Provider {name}" if "pulumi:providers:" in types else f"{last.split(':')[-1]} {name}"


def _plain(value: Any) -> Any:
    """Unwrap secrets recursively, and convert whole floats to integers, because protobuf sends numbers as floats."""
    if isinstance(value, dict):
        return _plain(value["value"]) if SECRET in value else {key: _plain(part) for key, part in value.items()}
    if isinstance(value, list):
        return [_plain(part) for part in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value
