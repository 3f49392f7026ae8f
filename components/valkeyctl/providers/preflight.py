"""The first dynamic resource of an instance: runs the preflight checks and prepares Valkey for changes to the Pods."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, ClassVar, TypeVar

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.kube.pods.mutations import with_mutations
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.operations.change import Change, parse_preflight
from valkeyctl.operations.cleanup import delete_leftovers
from valkeyctl.operations.preflight import chain
from valkeyctl.operations.preflight.lost import is_lost
from valkeyctl.operations.preflight.preview import preview
from valkeyctl.operations.preparation.sequence import prepare_creation, prepare_update
from valkeyctl.operations.props import CONNECTION_KEYS, changed, is_unknown
from valkeyctl.operations.rollout.interim import has_extra_copy
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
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

    The checks are in `operations/preflight/`, and change nothing. Only `create` and `update` continue with
    `operations/preparation/`.
    """

    one_per_instance = True

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Reject unsupported or unsafe changes, as early as the preview, and add what the checks observe.

        Those are inputs rather than only outputs, because Pulumi previews the outputs as equal to the checked inputs.
        Checks that need the Kubernetes cluster are skipped while an input is unknown.
        """
        change = _change(olds, news, request)
        observed = chain.check(change)
        if observed is None:
            observed = {key: olds[key] for key in _OBSERVED_KEYS if key in olds}
        else:
            request.run.has_downtime[change.new.owner] = change.new.credentials_until_downtime is not None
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


@dataclass(frozen=True, kw_only=True)
class PreflightArgs:
    """The location, Pods and volumes of an instance, or of a standalone set of Sentinels.

    The fields from `persistent` on are the desired state of the servers, and their defaults stand for none. Only some
    topologies have those from `architecture` on. See also `AssignmentInputs`.

    Attributes:
        pod_templates: The fields of a `PodTemplate` for each kind of Pod, which the API server validates in a dry
            run.
        job_templates: The same for each CronJob, with its spec as the template. Only `check` receives them.
        storage: `{"size", "storageClassName", "retain"}` of each Pod's PVC, or None without PVCs.
        start: `{"image", "settings", "modules"}` with what requires a restart, or None if an official image runs
            with the defaults. If it changes, or no running server can test the live settings, a temporary server
            tests the image and all settings.
        dry_run_placement: Scheduling fields of the Pod of that temporary server. A change causes no dry run.
        tls: The encoded `TlsInputs`, or None without TLS.
        persistent: Whether the servers keep their data on the volumes when they stop.
        settings: The live settings. A change is tested on a running server of the same minor version as `version`,
            if one responds, before it is written.
        users: The encoded `UserSpec` records. Changed rules are tested like `settings`.
        connection_secrets: The encoded `ConnectionSecretSpec` records.
        replicas: Number of replicas per primary.
        client_secret: `{"secretName", "key"}` of the applications' password.
        architecture: "replica" or "failover". None or "cluster" means a cluster. "sentinel" means a standalone set
            of Sentinels, which skips the checks and steps for servers.
        source: The `source` input of `PrimaryAssignment`.
        sentinels: The `sentinel` input of `PrimaryAssignment`. Sentinels are deregistered before a scale-in.
        sentinel_storage: Like `storage`, for the instance's own Sentinels. False if they have no PVCs.
        sentinel_start: `{"image", "placement"}` of a temporary server that tests the image of the instance's own
            Sentinels. None if they run the servers' image or an official one.
    """

    owner: pulumi.Input[str]
    namespace: pulumi.Input[str]
    instance: str
    pod_templates: pulumi.Input[Sequence[tuple[str, str, Mapping[str, Any]]]]
    job_templates: pulumi.Input[Sequence[tuple[str, str, Mapping[str, Any]]]] = ()
    storage: pulumi.Input[Mapping[str, Any] | None]
    start: pulumi.Input[Mapping[str, Any] | None]
    dry_run_placement: pulumi.Input[Mapping[str, Any] | None]
    version: pulumi.Input[str | None]
    tls: pulumi.Input[Mapping[str, Any] | None]
    cluster_domain: pulumi.Input[str | None]
    persistent: pulumi.Input[bool] = False
    settings: pulumi.Input[Mapping[str, str] | None] = None
    users: pulumi.Input[Sequence[Mapping[str, Any]] | None] = None
    connection_secrets: pulumi.Input[Sequence[Mapping[str, Any]] | None] = None
    replicas: pulumi.Input[int] | None = None
    workload_revision: pulumi.Input[str | None] = None
    allow_data_loss: pulumi.Input[bool] = False
    allow_downtime: bool = False
    port: int = CLIENT_PORT
    credentials: pulumi.Input[Mapping[str, pulumi.Input[str] | None] | None] = None
    client_secret: pulumi.Input[Mapping[str, str] | None] = None
    access: pulumi.Input[Mapping[str, Any] | None] = None
    paused: bool = False
    has_bootstrap: bool = False
    may_add_replica: pulumi.Input[bool] = False
    timeout_s: pulumi.Input[float] | None = None
    architecture: str | None = None
    shards: pulumi.Input[int] | None = None
    slots: pulumi.Input[Mapping[str, str] | None] = None
    source: pulumi.Input[Mapping[str, Any] | None] = None
    sentinels: pulumi.Input[Mapping[str, Any] | None] = None
    sentinel_storage: pulumi.Input[Mapping[str, Any] | bool | None] = None
    sentinel_start: pulumi.Input[Mapping[str, Any] | None] = None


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
        args: PreflightArgs,
        *,
        provider_id: pulumi.Input[str] | None,
        opts: pulumi.ResourceOptions,
    ) -> None:
        """Declare the checks. They start when the block of `collecting_objects` ends.

        `provider_id` is the ID of the program's Kubernetes provider, if `connection` is derived from it.
        """
        self.connection = connection
        self.args = args
        self._objects: list[Mapping[str, pulumi.Input[str]]] = []
        # Not an Output, because one unknown name would make the whole list unknown.
        self._all_objects = asyncio.Future[object]()
        props: dict[str, Any] = {
            **connection.props(),
            **vars(args),
            "objects": self._all_objects,
            # As JSON, because Pulumi passes integers as floats. Not compared in `diff`, because only `check` uses it.
            "pod_templates": _as_json(args.pod_templates),
            "job_templates": _as_json(args.job_templates),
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
    #: Further fields of `PreflightArgs` that are inputs of the resource.
    shared_keys: ClassVar[Sequence[str]] = ()

    def __init__(self, name: str, preflight: Preflight, opts: pulumi.ResourceOptions, **inputs: object) -> None:
        """Declare the resource. `inputs` are those that only it has, which its class describes."""
        shared = {key: getattr(preflight.args, key) for key in ("namespace", "instance", *self.shared_keys)}
        props = preflight.connection.props() | shared | inputs
        super().__init__(self.provider_class(), name, props, with_secret_outputs(opts))
