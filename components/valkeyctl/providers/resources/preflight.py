"""The declaration of `Preflight`, and the base class of the resources that share its inputs."""

import asyncio
import json
import operator
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, ClassVar

import pulumi
from pulumi import dynamic

from valkeyctl.kube.managed_fields import revert_key
from valkeyctl.kube.pods.mutations import with_mutations
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL, ClusterSection, ReplicationSection
from valkeyctl.kube.records.serialization import decode
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.inputs.instance import CheckInputs
from valkeyctl.operations.inputs.props import keys_of
from valkeyctl.providers.resources.base import (
    Connection,
    ProviderReference,
    ResourceArgs,
    detached,
    with_secret_outputs,
)

#: The results of `check` that the Kubernetes objects depend on.
OBSERVED_KEYS = ("mutations", "restricted_endpoints", "has_leftover_copies", "reverts")
#: The fields of `DesiredState` that `Preflight` does not receive. No check reads them, and an unknown one would
#: postpone the checks.
_UNCHECKED_KEYS = (
    "automatic_failover_s",
    "automatic_switchover",
    "heal",
    "min_replicas_to_write",
    "node_timeout_ms",
    "primary_ordinal",
    "primary_ordinals",
    "spread_primaries",
    "takeover_after_s",
    "warnings",
    "zone_hints",
)


def stored_form(args: ResourceArgs) -> ResourceArgs:
    """Return the fields of `CheckInputs` as the properties of `Preflight`. `parse_preflight` reverses it.

    Some have another name or shape, because the previous release must read the state to revert an upgrade (ADR 31).
    """
    keys = set(keys_of(CheckInputs, ClusterSection, ReplicationSection)).difference(_UNCHECKED_KEYS)
    props = {key: value for key, value in args.items() if key in keys}
    props["sentinels"] = props.pop("sentinel", None)
    props["settings"] = _convert(props.get("settings"), operator.itemgetter("live"))
    props["storage"] = _convert(props.pop("volumes"), _stored_storage)
    props["sentinel_storage"] = _convert(props.get("sentinel_storage"), lambda one: _stored_storage(one) or False)
    # The templates travel as JSON strings, because Pulumi would turn their integers into floats.
    for key in ("pod_templates", "job_templates"):
        props[key] = _convert(props.get(key, ()), lambda templates: json.dumps(templates, sort_keys=True))
    return props


def _convert(value: object, function: Callable[[Any], object]) -> object:
    """Apply `function` to an input, unless it is None."""
    if isinstance(value, pulumi.Output):
        return value.apply(partial(_convert, function=function))
    return None if value is None else function(value)


def _stored_storage(encoded: object) -> Mapping[str, object] | None:
    storage = decode(Storage, encoded)
    if not storage.size:
        return None
    return {"size": storage.size, "storageClassName": storage.storage_class, "retain": storage.retain}


class Preflight(dynamic.Resource, module="valkey", name="Preflight"):
    """The first resource of an instance, on which all others depend. It checks a change, and prepares the instance.

    The checks run in `check` during the preview, and change nothing. `create` and `update` repeat the ownership and
    certificate checks, and then act before Pulumi writes any object. They create the shared ConfigMaps and the Lease,
    switch primaries away from Pods that a scale-in removes, pause or resume, resize PVCs, and delete replaced
    PodDisruptionBudgets. The resource is deleted last, and removes what is left over.

    `PreflightProvider` in `valkeyctl/providers/preflight.py` implements it.

    Attributes:
        larger_claims: The size of each existing PVC that is larger than the spec, by name. See `claim_size`.
        mutations: The values that admission replaces in the Pod templates of the workloads. See `admitted`.
        has_leftover_copies: True if an unfinished rollout has left extra copies. See `shard_size`.
        restricted_endpoints: True if the agents need OpenShift's permission to write their EndpointSlices.
        reverts: How often manual changes to each object were reverted. See `revert_count`.
    """

    larger_claims: pulumi.Output[Mapping[str, str] | None]
    mutations: pulumi.Output[Mapping[str, Any] | None]
    has_leftover_copies: pulumi.Output[bool | None]
    restricted_endpoints: pulumi.Output[bool | None]
    reverts: pulumi.Output[Mapping[str, str] | None]

    def __init__(
        self,
        name: str,
        connection: Connection,
        args: ResourceArgs,
        *,
        component_names: Sequence[str] | None,
        provider_id: pulumi.Input[str] | None,
        pending_objects: pulumi.Input[object],
        opts: pulumi.ResourceOptions,
    ) -> None:
        """Declare the checks. They start when the block of `collecting_objects` ends.

        `args`, `component_names` and `pending_objects` are fields of `CheckInputs`. `provider_id` is the ID of the
        program's Kubernetes provider, if `connection` is derived from it.
        """
        self.connection = connection
        self.args = stored_form(args)
        self._objects: list[dict[str, Any]] = []
        # Not an Output, because one unknown name would make the whole list unknown.
        self._all_objects = asyncio.Future[object]()
        props: dict[str, Any] = {
            **connection.props(),
            **self.args,
            "objects": self._all_objects,
            "component_names": component_names,
            "provider_id": provider_id,
            "pending_objects": pending_objects,
            **dict.fromkeys(("larger_claims", *OBSERVED_KEYS)),
        }
        # The inputs repeat those of the other resources, whose diffs show each change.
        opts = pulumi.ResourceOptions.merge(opts, pulumi.ResourceOptions(hide_diffs=["*"]))
        super().__init__(ProviderReference("preflight:PreflightProvider"), name, props, with_secret_outputs(opts))

    @contextmanager
    def collecting_objects(self) -> Generator[None]:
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

    def has_object(self, kind: str, name: pulumi.Input[str]) -> bool:
        """Return whether this object was added."""
        return any((entry["kind"], entry["name"]) == (kind, name) for entry in self._objects)

    def ignore_fields(self, kind: str, name: pulumi.Input[str], paths: Sequence[str]) -> None:
        """Record that changes to these Pulumi property paths of an added object are not to be reverted."""
        for entry in self._objects:
            if (entry["kind"], entry["name"]) == (kind, name):
                entry["ignored"] = list(paths)

    def revert_count(self, kind: str, name: pulumi.Input[str]) -> pulumi.Output[str | None]:
        """Return the value of an object's `REVERTS_ANNOTATION`, or None if it has never had a manual change."""

        def count(reverts: Mapping[str, str] | None) -> pulumi.Input[str | None]:
            if not reverts:
                return None
            return pulumi.Output.from_input(name).apply(lambda known: reverts.get(revert_key(kind, known)))

        return detached(self.reverts).apply(count)

    def claim_size(self, name: str, size: pulumi.Input[str]) -> pulumi.Output[str]:
        """Return the size with which Pulumi can create or adopt the PVC `name`: `size`, unless the PVC is larger."""
        larger = detached(self.larger_claims).apply(lambda sizes: (sizes or {}).get(name))
        return pulumi.Output.all(larger, size).apply(lambda sizes: sizes[0] or sizes[1])

    def shard_size(self, size: int) -> pulumi.Output[int]:
        """Return `spec.replicas` for the StatefulSet of a shard with `size` members.

        An interrupted rollout may have left extra copies. They are included, so that Pulumi keeps them (ADR 32).
        """
        return detached(self.has_leftover_copies).apply(
            lambda has_one: max(size, 1 + EXTRA_ORDINAL) if has_one else size
        )

    def admitted[T](self, workload: str, template: pulumi.Input[T]) -> pulumi.Output[T]:
        """Return a template as the API server would store it.

        A mutating webhook may replace a value, such as an image. Pulumi would report drift if it wrote the original.
        `workload` is the name under which the template is in `pod_templates` or `job_templates`.
        """

        def mutate(mutations: Mapping[str, Any] | None) -> pulumi.Input[T]:
            if not mutations:
                return template  # `Output.all` is slow: it creates an Output for every key and value.
            return pulumi.Output.all(template).apply(lambda known: with_mutations(workload, known[0], mutations))

        return detached(self.mutations).apply(mutate)

    def restricts_endpoints(self) -> pulumi.Output[bool]:
        """Return `restricted_endpoints`, for use in the inputs of an object."""
        return detached(self.restricted_endpoints).apply(bool)


class InstanceResource(dynamic.Resource):
    """A dynamic resource that copies inputs from the instance's `Preflight`.

    These are the connection, `namespace`, `instance` and the `shared_keys`. Copying them creates no dependency.
    """

    provider_reference: ClassVar[ProviderReference]
    #: Further properties of `Preflight` that are inputs of the resource.
    shared_keys: ClassVar[Sequence[str]] = ()

    def __init__(self, name: str, preflight: Preflight, opts: pulumi.ResourceOptions, **inputs: object) -> None:
        """Declare the resource. `inputs` are its additional inputs, which each subclass documents."""
        shared = {key: preflight.args.get(key) for key in ("namespace", "instance", *self.shared_keys)}
        props = preflight.connection.props() | shared | inputs
        super().__init__(self.provider_reference, name, props, with_secret_outputs(opts))
