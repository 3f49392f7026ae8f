"""The first dynamic resource of an instance: runs the preflight checks and prepares Valkey for changes to the Pods."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, ClassVar, TypeVar

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.pods.mutations import with_mutations
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.operations.apply.cleanup import delete_leftovers
from valkeyctl.operations.apply.preparation.sequence import prepare_creation, prepare_update
from valkeyctl.operations.check import chain
from valkeyctl.operations.check.lost import is_lost
from valkeyctl.operations.inputs.change import Change, parse_preflight, preflight_keys
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, changed, is_unknown
from valkeyctl.operations.observe.surge import has_extra_copy
from valkeyctl.operations.report.preflight import preview
from valkeyctl.providers.base import Connection, Props, Provider, ResourceArgs, resource_props, with_secret_outputs
from valkeyctl.providers.pulumi_compat import OutputState, output_of, state_of
from valkeyctl.providers.run import Request

T = TypeVar("T")

#: The results of `check` that the Kubernetes objects depend on.
_OBSERVED_KEYS = ("mutations", "restricted_endpoints", "has_extra_copy")
_UPDATE_KEYS = (
    "owner",
    "former_owners",
    "objects",
    "added_metadata",
    "storage",
    "sentinel_storage",
    "settings",
    "users",
    "client_secret",
    "connection_secrets",
    "start",
    "sentinel_start",
    "version",
    "replicas",
    "paused",
    "architecture",
    "sentinels",
    "source",
    "tls",
    "cluster_domain",
    "access",
    *_OBSERVED_KEYS,
    *CONNECTION_KEYS,
)


class PreflightProvider(Provider):
    """The provider of Preflight. Pulumi pickles it by reference, so its import path must not change.

    The checks are in `operations/check/`, and change nothing. Only `create` and `update` continue with
    `operations/apply/preparation/`.
    """

    one_per_instance = True

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Reject unsupported or unsafe changes, as early as the preview, and add what the checks observe.

        Those are inputs rather than only outputs, because Pulumi previews the outputs as equal to the checked inputs.
        Checks that need the Kubernetes cluster are skipped while an input is unknown.
        """
        change = _change(olds, news, request)
        results = chain.check(change)
        if results is None:
            observed = {key: olds[key] for key in _OBSERVED_KEYS if key in olds}
        else:
            observed = results.inputs
            request.run.has_downtime[change.new.owner] = results.has_downtime
            request.run.outdated_claims[change.new.owner] = results.outdated_claims
        inputs = {key: value for key, value in news.items() if key not in ("provider_id", "job_templates")}
        return {**inputs, "former_owners": list(change.new.former_owners), **observed}

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if an input changed, or a resize, scale-in, pause or resume is pending. Log the steps.

        A new namespace or instance name is a replacement. An unknown one is not: `check` refuses it if it differs.
        """
        replaces = [key for key in changed(olds, news, ("namespace", "instance")) if not is_unknown(news[key])]
        differs = bool(changed(olds, news, (*_UPDATE_KEYS, "namespace")))
        if replaces or is_unknown(news):
            return dynamic.DiffResult(changes=bool(replaces or differs), replaces=replaces)
        has_pending_steps = preview(_change(olds, news, request))
        return dynamic.DiffResult(changes=differs or has_pending_steps, replaces=[])

    def on_read(self, id_: str, props: Props, request: Request) -> dynamic.ReadResult:
        """Record whether the instance is lost, and that a resumed rollout has removed its extra copies."""
        outputs = parse_preflight(props)
        if outputs.lost is not None:
            props = {**props, "lost": is_lost(outputs)}
        with suppress(ValkeyctlError):
            if props.get("has_extra_copy") and not has_extra_copy(outputs.api, outputs):
                props = {**props, "has_extra_copy": None}
        return dynamic.ReadResult(id_, props)

    def on_create(self, props: Props, request: Request) -> dynamic.CreateResult:
        """Repeat the ownership and certificate checks, and prepare the objects for the first write."""
        change = _change({}, props, request)
        chain.run(chain.CREATE, change)
        prepare_creation(change)
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", _outputs(props, change))

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Repeat the checks of `on_create`, and prepare the servers for a scale-in, pause or resume."""
        change = _change(olds, news, request)
        chain.run(chain.UPDATE, change)
        prepare_update(change)
        return _outputs(news, change)

    def on_delete(self, props: Props, request: Request) -> None:
        """Delete what remains of the instance after all its other resources are gone, except for PVCs. Idempotent."""
        delete_leftovers(_change({}, props, request))


def _outputs(news: Props, change: Change) -> Props:
    return {**news, "lost": False} if change.new.has_servers else news


def _change(olds: Props, news: Props, request: Request) -> Change:
    return Change.of(olds, news, request.engine, is_in_state=request.run.resources.is_in_state(request.key))


def _as_json(value: object) -> pulumi.Input[str]:
    return value.apply(_as_json) if isinstance(value, pulumi.Output) else json.dumps(value, sort_keys=True)


def _detached(output: pulumi.Output[T]) -> pulumi.Output[T | None]:
    """Return an output of `Preflight` without the dependency on it, and with None instead of an unknown value.

    The replacement of `Preflight` would otherwise delete the objects that use the output (ADR 0028).
    """

    async def value() -> OutputState:
        return OutputState((await state_of(output)).value)

    return output_of(value())


class Preflight(dynamic.Resource, module="valkey", name="Preflight"):
    """The first resource of an instance, on which all others depend. It rejects unsafe changes before any write.

    The checks run in `check` during the preview. `create` and `update` repeat the ownership and certificate checks just
    before the first write, and then run the preparations. Those create the ConfigMaps and the Lease that `pulumi up`
    and the agents share, and resize, scale in or pause. The resource is deleted last, and removes what is left over.

    Attributes:
        larger_claims: The size of each existing PVC that is larger than the spec, by name. See `claim_size`.
        mutations: The values that admission replaces in the Pod templates of the workloads. See `admitted`.
        has_extra_copy: True if an unfinished rollout has left extra copies. See `shard_size`.
        restricted_endpoints: True if the agents need OpenShift's permission to write their EndpointSlices.
    """

    larger_claims: pulumi.Output[Mapping[str, str] | None]
    mutations: pulumi.Output[Mapping[str, Any] | None]
    has_extra_copy: pulumi.Output[bool | None]
    restricted_endpoints: pulumi.Output[bool | None]

    def __init__(
        self,
        name: str,
        connection: Connection,
        args: ResourceArgs,
        *,
        provider_id: pulumi.Input[str] | None,
        opts: pulumi.ResourceOptions,
    ) -> None:
        """Declare the checks. They start when the block of `collecting_objects` ends.

        `args` are fields of `PreflightInputs`. `provider_id` is the ID of the program's Kubernetes provider, if
        `connection` is derived from it.
        """
        self.connection = connection
        self.args = args
        self._objects: list[Mapping[str, pulumi.Input[str]]] = []
        # Not an Output, because one unknown name would make the whole list unknown.
        self._all_objects = asyncio.Future[object]()
        props: dict[str, Any] = {
            **resource_props(connection, args, preflight_keys()),
            "objects": self._all_objects,
            # As JSON, because Pulumi passes integers as floats. Not compared in `diff`, because only `check` uses it.
            "pod_templates": _as_json(args["pod_templates"]),
            "job_templates": _as_json(args.get("job_templates", ())),
            "provider_id": provider_id,
            **dict.fromkeys(("larger_claims", *_OBSERVED_KEYS)),
        }
        super().__init__(PreflightProvider(), name, props, with_secret_outputs(opts))

    @contextmanager
    def collecting_objects(self) -> Generator[None, None, None]:
        """Wrap the declaration of the instance's other resources. If it fails, none of them is registered."""
        try:
            yield
        except BaseException as error:
            self._all_objects.set_exception(error)
            raise
        self._all_objects.set_result(self._objects)

    def add_object(self, api_version: str, kind: str, name: pulumi.Input[str]) -> None:
        """Add a Kubernetes object that the instance writes. Call it within `collecting_objects`."""
        self._objects.append({"apiVersion": api_version, "kind": kind, "name": name})

    def claim_size(self, name: str, size: pulumi.Input[str]) -> pulumi.Output[str]:
        """Return the size with which Pulumi can create or adopt the PVC `name`: `size`, unless the PVC is larger."""
        larger = _detached(self.larger_claims).apply(lambda sizes: (sizes or {}).get(name))
        return pulumi.Output.all(larger, size).apply(lambda sizes: sizes[0] or sizes[1])

    def shard_size(self, size: int) -> pulumi.Output[int]:
        """Return the number of Pods of a shard with `size` members, so that Pulumi removes no extra copy (ADR 32)."""
        return _detached(self.has_extra_copy).apply(lambda has_one: max(size, 1 + EXTRA_ORDINAL) if has_one else size)

    def admitted(self, workload: str, template: pulumi.Input[T]) -> pulumi.Output[T]:
        """Return a template with the values that admission would store, so that Pulumi reports no drift for them.

        `workload` is the name under which the template is in `pod_templates` or `job_templates`.
        """

        def mutate(mutations: Mapping[str, Any] | None) -> pulumi.Input[T]:
            if not mutations:
                return template  # `Output.all` is slow: it creates an Output for every key and value.
            return pulumi.Output.all(template).apply(lambda known: with_mutations(workload, known[0], mutations))

        return _detached(self.mutations).apply(mutate)

    def restricts_endpoints(self) -> pulumi.Output[bool]:
        """Return `restricted_endpoints`, for use in the inputs of an object."""
        return _detached(self.restricted_endpoints).apply(bool)


class InstanceResource(dynamic.Resource):
    """A dynamic resource with the connection, `namespace`, `instance` and `shared_keys` of the instance's `Preflight`.

    It shares the values, and does not depend on `Preflight` through them.
    """

    provider_class: ClassVar[type[Provider]]
    #: Further fields of `PreflightInputs` that are inputs of the resource.
    shared_keys: ClassVar[Sequence[str]] = ()

    def __init__(self, name: str, preflight: Preflight, opts: pulumi.ResourceOptions, **inputs: object) -> None:
        """Declare the resource. `inputs` are those that only it has, which its class describes."""
        shared = {key: preflight.args.get(key) for key in ("namespace", "instance", *self.shared_keys)}
        props = preflight.connection.props() | shared | inputs
        super().__init__(self.provider_class(), name, props, with_secret_outputs(opts))
