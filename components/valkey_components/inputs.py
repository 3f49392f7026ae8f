"""The arguments of one component: resolution and validation of their Outputs, and the inputs derived from them.

The constructor of a component decides which children exist, from plain arguments only. It passes every input that
depends on another argument through `Inputs.derive`. See ADR 28.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final, cast

import pulumi
from pulumi import ResourceOptions, ResourceTransformationArgs, ResourceTransformationResult
from pydantic import BaseModel, ValidationError

from valkeyctl.kube.records.serialization import encode
from valkeyctl.providers.pulumi_compat import OutputState, output_of, state_of
from valkeyctl.providers.resources.base import as_field
from valkeyctl.providers.resources.preflight import Preflight
from valkeyctl.version import VERSION

from .args.deferred import DeferrableModel, Deferred, UnresolvedError, is_output, is_plain, resolver
from .args.instance import Location
from .args.validation import Model, Problem, invalid_arguments, python_errors, render_path
from .dependencies import pending_objects
from .provider import default_namespace

if TYPE_CHECKING:
    from pulumi_kubernetes.meta.v1 import ObjectMetaArgsDict


#: Why a spec has no secret values, and what to do instead (ADR 28).
SECRET_ADVICE = (
    "the spec is written in plain text to Kubernetes objects, outputs and messages. "  # noqa: S105 - a message
    "Put the value into a Kubernetes Secret, and reference that with `valueFrom.secretKeyRef`, a volume or a key such "
    "as `auth.passwordSecret`"
)


@dataclass
class _Resolution:
    """The outcome of all Outputs in a component's arguments.

    Attributes:
        values: The validated value of each deferred field. An unknown one has no entry.
        resources: The resources that the Outputs depend on.
    """

    values: dict[Deferred, Any] = field(default_factory=dict[Deferred, Any])
    resources: set[pulumi.Resource] = field(default_factory=set[pulumi.Resource])


class Inputs[ArgsT: Location]:
    """The arguments of a component. Without Outputs in them, every method evaluates its function immediately.

    Attributes:
        spec: The arguments as a model. A field with the annotation `Plain` is never an Output, and can be read
            anywhere. So can `namespace`, which is a `pulumi.Input[str]`. Read any other field only inside a function
            that you pass to `derive` or to another method of this class.
        given_namespace: The argument `namespace` as the program has passed it.
    """

    def __init__(self, subject: str, model: type[ArgsT], args: object, opts: ResourceOptions | None = None) -> None:
        """Validate the plain arguments, and start to resolve the others.

        Args:
            subject: Prefix of messages, such as `instance sessions`.
            model: The component's argument model.
            args: An instance of `model`, a map of its fields, or None for the defaults.
            opts: The component's options, whose provider supplies the default namespace.

        Raises:
            pulumi.RunError: An argument is invalid, or is an Output although it decides which resources exist.
        """
        self._subject = subject
        if is_output(args):
            raise pulumi.RunError(f"{subject}: the arguments must not be one Output; pass Outputs for their values")
        if args is None:
            args = {}
        spec = args if isinstance(args, model) else self._validate(model, args)
        if "namespace" not in spec.model_fields_set:
            default = default_namespace(opts)
            namespace = default if isinstance(default, str) else Deferred("namespace", default)
            spec = spec.model_copy(update={"namespace": namespace})
        self._deferred = dict(_deferred_fields(spec))
        self._refuse_structural_outputs(spec)
        self._resolution = asyncio.ensure_future(self._resolve(spec)) if self._deferred else None
        self._checks: list[asyncio.Future[OutputState]] = []
        deferred_namespace = self._deferred.get(("namespace",))
        self.given_namespace: object = deferred_namespace.raw if deferred_namespace else spec.namespace
        if deferred_namespace:
            namespace = self.derive(lambda given=spec: given.namespace)
            spec = spec.model_copy(update={"namespace": namespace})
        self.spec: Final = spec

    def derive[T](self, function: Callable[[], T]) -> pulumi.Input[T]:
        """Return the result of `function`, which may read any argument, as the input of a child resource.

        The result is unknown if the function reads an unknown argument. Do not derive object names or immutable fields,
        because Pulumi plans a replacement if they are unknown.

        The result does not depend on the resources behind the arguments. Only `Preflight` does, through
        `preflight_options`. The reason is that Pulumi, when it deletes a resource before replacing it, also deletes the
        dependents that might need a replacement. If the StatefulSet's spec depended on a user's Secret, replacing that
        Secret would delete the StatefulSet.
        """
        return function() if self._resolution is None else output_of(self._evaluate(function))

    def field[T](self, function: Callable[[], T | None]) -> T:
        """Return the result of `function` like `derive`, but encoded as an input of a dynamic resource.

        Pass it to `args_of`. If the function returns None, the field has its default value.
        """
        return as_field(self.derive(lambda: encode(function())))

    def digest(self) -> str:
        """Return a hash of the arguments and of this release, like `field`. It leaves out the instance's `Location`."""

        def compute() -> str:
            values = self.spec.model_dump(mode="json", exclude=set(Location.model_fields))
            return sha256(json.dumps([VERSION, values], sort_keys=True).encode()).hexdigest()[:16]

        return self.field(compute)

    def read[T](self, function: Callable[[], T]) -> pulumi.Input[T]:
        """Return the result of `function` like `derive`, but as a plain value if it reads no Output."""
        try:
            return function()
        except UnresolvedError:
            return self.derive(function)

    def cached[T](self, function: Callable[[], T]) -> Callable[[], T]:
        """Return `function` with a cache, or unchanged if any argument is an Output.

        `derive` detects an unknown argument when a function reads it, and a cached function would skip that read.
        """
        return cache(function) if self._resolution is None else function

    def with_metadata(
        self, metadata: ObjectMetaArgsDict, key: str, function: Callable[[], Mapping[str, str]]
    ) -> ObjectMetaArgsDict:
        """Return `metadata` with derived entries added to its `labels` or `annotations`. Existing entries win."""
        own = cast("Mapping[str, Any]", metadata)
        return cast("ObjectMetaArgsDict", {**own, key: self.derive(lambda: {**function(), **own[key]})})

    def output[T](self, function: Callable[[], pulumi.Input[T]]) -> pulumi.Output[T]:
        """Return the result of `function` as an output of the component, with the dependencies of the arguments."""
        result = cast("pulumi.Output[T]", pulumi.Output.from_input(self.derive(function)))
        return result if self._resolution is None else output_of(self._ready()).apply(lambda _: result)

    def refuse(self, problems: Callable[[], Iterable[Problem]]) -> None:
        """Raise pulumi.RunError for the first of the `problems`, before any child is changed."""

        def raise_first() -> None:
            for problem in problems():
                raise pulumi.RunError(f"{self._subject}: {render_path('', problem.path)}: {problem.reason}")

        self._check(raise_first)

    def _check(self, function: Callable[[], object]) -> None:
        """Run `function`, which may raise pulumi.RunError, before any child is changed.

        The function ends without an error as soon as it reads an argument that is unknown in this preview.
        """
        if self._resolution is None:
            function()
        else:
            self._checks.append(asyncio.ensure_future(self._evaluate(function)))

    def warn(self, component: pulumi.Resource, function: Callable[[], Iterable[str]]) -> None:
        """Log each non-empty message from `function` as a warning, once the arguments that it reads are known."""

        def log() -> None:
            for message in filter(None, function()):
                pulumi.log.warn(message, component)

        self._check(log)

    def component_options(self, opts: ResourceOptions | None) -> ResourceOptions | None:
        """Return `opts` for the component, with a transformation if the namespace is an Output.

        Such a namespace can be unknown in a preview. Without `_keep_namespace`, Pulumi would then plan to replace the
        children.
        """
        if ("namespace",) not in self._deferred:
            return opts
        return ResourceOptions.merge(opts, ResourceOptions(transformations=[_keep_namespace]))

    def preflight_options(self, component: pulumi.Resource, opts: ResourceOptions | None) -> ResourceOptions:
        """Return the options of `Preflight`, on which all other children depend. `opts` are those of the component.

        `Preflight` depends on the component's `depends_on` and on the resources behind all Outputs. It is registered
        only after the arguments have passed validation and every `refuse`.
        """
        own = ResourceOptions(parent=component, depends_on=opts.depends_on if opts else None)
        if self._resolution is None:
            return own
        return ResourceOptions.merge(own, ResourceOptions(depends_on=output_of(self._ready(report_to=component))))

    def pending_objects(self, opts: ResourceOptions | None) -> Awaitable[object]:
        """Return the input `pending_objects` of `Preflight`. `opts` are the options of the component."""

        async def find() -> object:
            resolution = _Resolution() if self._resolution is None else await self._resolution
            return await pending_objects(resolution.resources, opts)

        return asyncio.ensure_future(find())

    async def _ready(self, report_to: pulumi.Resource | None = None) -> OutputState:
        """Wait for the validation and the checks, and log the unknown arguments on the resource `report_to`.

        The value of the result is an empty list, which is a valid `depends_on`. What matters are its dependencies: the
        resources behind all Outputs in the arguments.
        """
        resolution = await cast("asyncio.Future[_Resolution]", self._resolution)
        await asyncio.gather(*self._checks)
        unknown = [_key(self.spec, path) for path, value in self._deferred.items() if value not in resolution.values]
        if unknown and report_to is not None:
            pulumi.log.info(
                f"{self._subject}: not known yet: {', '.join(unknown)}. This preview may omit checks and planned "
                "steps; `pulumi up` runs all checks before it changes the instance",
                report_to,
            )
        return OutputState([], resources=frozenset(resolution.resources))

    def _refuse_structural_outputs(self, spec: BaseModel) -> None:
        refused = (path for path in self._deferred if is_plain(type(_at(spec, path[:-1])).model_fields[path[-1]]))
        reason = "must not be an Output, because it decides which resources exist"
        if lines := [f"{_key(spec, path)}: {reason}" for path in refused]:
            remedy = "Pass a plain value. A map may contain Outputs for those of its keys that accept them."
            raise invalid_arguments(self._subject, [*lines, remedy])

    def _refuse_secret_outputs(self, spec: BaseModel, secret: set[Deferred]) -> None:
        if keys := [_key(spec, path) for path, deferred in self._deferred.items() if deferred in secret]:
            problem = f"{', '.join(keys)}: must not contain a secret Output, because {SECRET_ADVICE}."
            raise invalid_arguments(
                self._subject, [problem, "If the value is not confidential, wrap it in `pulumi.Output.unsecret`."]
            )

    async def _resolve(self, spec: Model) -> _Resolution:
        """Wait for all Outputs, and validate the arguments with the known ones. Raises pulumi.RunError."""
        resolution = _Resolution()
        known: dict[Deferred, Any] = {}
        secret: set[Deferred] = set()
        for deferred in dict.fromkeys(self._deferred.values()):
            states: list[OutputState] = []
            value = await _unwrap(deferred.raw, states)
            if all(state.known for state in states):
                known[deferred] = value
            for state in states:
                resolution.resources |= state.resources
            if any(state.secret for state in states):
                secret.add(deferred)
        self._refuse_secret_outputs(spec, secret)
        validated = self._validate(type(spec), _substitute(spec, known))
        resolution.values = {value: _at(validated, path) for path, value in self._deferred.items() if value in known}
        return resolution

    def _validate[ModelT: Model](self, model: type[ModelT], raw: object) -> ModelT:
        try:
            return model.model_validate(raw)
        except ValidationError as error:
            raise invalid_arguments(self._subject, python_errors(error, model)) from None

    async def _evaluate(self, function: Callable[[], object]) -> OutputState:
        resolution = await cast("asyncio.Future[_Resolution]", self._resolution)

        def resolve(deferred: Deferred) -> Any:
            if deferred not in resolution.values:
                raise UnresolvedError(deferred.key)
            return resolution.values[deferred]

        token = resolver.set(resolve)
        try:
            value = function()
            known = True
        except UnresolvedError:
            value = None
            known = False
        finally:
            resolver.reset(token)
        return OutputState(value, known=known)


def _keep_namespace(args: ResourceTransformationArgs) -> ResourceTransformationResult | None:
    """Make an existing child ignore changes of the namespace. `Preflight` refuses them once the namespace is known."""
    if args.type_.startswith("kubernetes:admissionregistration."):
        path = "metadata.name"  # The name of a cluster-scoped object contains the namespace.
    elif args.type_.startswith("kubernetes:"):
        path = "metadata.namespace"
    elif isinstance(args.resource, pulumi.dynamic.Resource) and not isinstance(args.resource, Preflight):
        path = "namespace"
    else:
        return None
    opts = ResourceOptions.merge(args.opts, ResourceOptions(ignore_changes=[path]))
    return ResourceTransformationResult(args.props, opts)


_FieldPath = tuple[str, ...]


def _deferred_fields(model: BaseModel, path: _FieldPath = ()) -> Iterator[tuple[_FieldPath, Deferred]]:
    for name, value in vars(model).items():
        if isinstance(value, Deferred):
            yield (*path, name), value
        elif isinstance(value, BaseModel):
            yield from _deferred_fields(value, (*path, name))


def _at(model: BaseModel, path: _FieldPath) -> Any:
    return _at(vars(model)[path[0]], path[1:]) if path else model


def _key(model: BaseModel, path: _FieldPath) -> str:
    """Return a path as it is spelled in errors and in the reference, such as `persistence.storageClassName`."""
    fields = (type(_at(model, path[:depth])).model_fields[name] for depth, name in enumerate(path))
    return render_path("", tuple(str(one.alias) for one in fields))


def _substitute(value: Any, known: Mapping[Deferred, Any]) -> Any:
    """Return the data from which a model was built, with the `known` values in place of their deferred fields."""
    if isinstance(value, DeferrableModel) and any(_deferred_fields(value)):
        return {key: _substitute(item, known) for key, item in value.given_fields().items()}
    return known.get(value, value) if isinstance(value, Deferred) else value


async def _unwrap(value: Any, states: list[OutputState], *, from_output: bool = False) -> Any:
    """Return the value with each Output replaced by its result, and append the state of each one to `states`."""
    if is_output(value):
        state = await state_of(value)
        states.append(state)
        return await _unwrap(state.value, states, from_output=True)
    if isinstance(value, Mapping):
        return {
            await _unwrap(key, states): await _unwrap(item, states, from_output=from_output)
            for key, item in value.items()
        }
    if isinstance(value, list | tuple):
        items = [await _unwrap(item, states, from_output=from_output) for item in value]
        return tuple(items) if isinstance(value, tuple) else items
    # Pulumi's protocol has no integers.
    return int(value) if from_output and isinstance(value, float) and value.is_integer() else value
