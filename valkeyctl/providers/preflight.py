"""The first dynamic resource of an instance: runs the preflight checks and prepares Valkey for changes to the Pods."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.kube.pods.mutations import with_mutations
from valkeyctl.operations.output.preview import describe_changes
from valkeyctl.operations.preflight.immutable import refuse_access_change, refuse_move
from valkeyctl.operations.props import CONNECTION_KEYS, changed, instance_ref_of, is_unknown, owners
from valkeyctl.providers.base import Connection, Props, Provider, urns, with_secret_outputs
from valkeyctl.providers.downtime import has_downtime
from valkeyctl.providers.pulumi_compat import OutputState, engine, output_of, requested_urn, state_of
from valkeyctl.providers.replace_guard import refuse_kubernetes_cluster_change, refuse_replaced_provider

T = TypeVar("T")

_UPDATE_KEYS = (
    "owner",
    "former_owners",
    "objects",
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
    "mutations",
    "restricted_endpoints",
    *CONNECTION_KEYS,
)
#: Output of an instance with servers: whether a refresh has found it lost, and so removed its objects from the state.
_LOST = "lost"
_RECREATE_LOST = "recreate the instance, whose data is gone. To restore it, see docs/how-to/restore.md"


class PreflightProvider(Provider):
    """The provider of Preflight. Pulumi pickles it by reference, so its import path must not change."""

    one_per_instance = True

    def on_check(self, olds: Props, news: Props) -> Props:
        """Reject unsupported or unsafe changes, as early as the preview.

        These include a new namespace or name, downgrades, objects of other owners, and changes that the running
        instance does not allow. If a later resource rejected them, they would already be partly applied.
        Checks that need the Kubernetes cluster are skipped while an input is unknown.
        """
        from valkeyctl.operations.auth import secret_distribution  # noqa: PLC0415
        from valkeyctl.operations.preflight import checks, desired, orphans, pod_templates, source, storage, users  # noqa: PLC0415
        from valkeyctl.operations.preflight.admission import check_restricted_endpoints, find_mutations  # noqa: PLC0415
        from valkeyctl.operations.preflight.conflicts import DOWNTIME_KEY, as_pause, check_conflicts  # noqa: PLC0415
        from valkeyctl.operations.preflight.memory import check_lower_memory  # noqa: PLC0415

        refuse_move(olds, news)
        refuse_replaced_provider(olds, news)
        checks.check_workload_kind(olds, news)
        refuse_access_change(olds, news)
        inputs = {**news, "former_owners": owners(olds, news)[1:]}
        inputs.pop("provider_id", None)
        inputs.pop("job_templates", None)
        if not is_unknown({key: value for key, value in inputs.items() if key != "former_owners"}):
            found = checks.refuse_foreign_objects(inputs)
            if olds and not found:
                refuse_kubernetes_cluster_change(olds, inputs)
            running = checks.running_pods(inputs)
            checks.check_issuer_change(inputs, running)
            inputs |= check_conflicts(olds, inputs, engine())  # Before the checks that `allow_data_loss` can override.
            has_downtime[news["owner"]] = DOWNTIME_KEY in inputs
            if desired.has_servers(inputs):
                checks.check_architecture(inputs)  # Before the volume checks, whose fix would not help.
            # Before the checks that treat orphaned Pods as missing.
            orphans.refuse_orphan_removal(olds, as_pause(inputs), engine())
            if not olds:
                checks.check_existing_volumes(inputs, found)
                if not urns.is_in_state(requested_urn()):
                    checks.warn_of_adoption(inputs, found, engine())
            checks.check_volumes(olds, as_pause(inputs), found, running, engine())
            if desired.has_servers(inputs):
                source.check_source(olds, inputs)
                checks.refuse_unsafe_changes(olds, as_pause(inputs), running)
                checks.check_version_change(olds, inputs)
                if (olds or running) and (line := check_lower_memory(olds, as_pause(inputs))):
                    engine().log_planned(line, warn=True)
            checks.check_certificate(inputs, engine(), planning=True)
            users.check_user_secrets(inputs, engine(), planning=True)
            secret_distribution.check(olds, inputs, engine(), planning=True)
            checks.warn_of_missing_classes(olds, inputs, engine())
            pod_templates.check_pod_templates(olds, inputs, engine())
            # Inputs rather than only outputs, because Pulumi previews the outputs as equal to the checked inputs.
            observed = {
                "larger_claims": storage.larger_claims(instance_ref_of(inputs), inputs, desired.objects_of(inputs)),
                "mutations": find_mutations(olds, news),
                "restricted_endpoints": check_restricted_endpoints(inputs),
            }
            inputs |= {key: value for key, value in observed.items() if value}
        else:
            inputs |= {key: olds[key] for key in ("mutations", "restricted_endpoints") if key in olds}
        return inputs

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed, or a resize, scale-in, pause or resume is pending. Log the steps.

        A new namespace or instance name is a replacement. An unknown one is not: `check` refuses it if it differs.
        """
        from valkeyctl.operations.preflight import desired, steps  # noqa: PLC0415

        replaces = [key for key in changed(olds, news, ("namespace", "instance")) if not is_unknown(news[key])]
        differs = bool(changed(olds, news, (*_UPDATE_KEYS, "namespace")))
        if not replaces and not is_unknown(news):
            changes, pending = list[str](), steps.preview_volumes(olds, news)
            if desired.has_servers(news):
                changes += describe_changes(olds, news)
                pending += [*steps.preview_scale_in(news), *steps.preview_pause(news)]
                if _LOST in olds and steps.is_lost(news):
                    engine().log_planned(_RECREATE_LOST, warn=True)
                    differs = True
            for line in (*changes, *pending):
                engine().log_planned(line)
            differs |= bool(pending)
        return dynamic.DiffResult(changes=bool(replaces or differs), replaces=replaces)

    def on_create(self, props: Props) -> dynamic.CreateResult:
        """Repeat the ownership and certificate checks, and prepare for the first write.

        Another writer may have created objects since `check`. This waits for terminating objects, and dry-runs the
        settings before they reach a ConfigMap. Existing objects are not in Pulumi's state unless this is a replacement
        (`pulumi up --replace`), so their old field managers are released.
        """
        from valkeyctl.operations.auth import secret_distribution  # noqa: PLC0415
        from valkeyctl.operations.preflight import checks, desired, steps, users  # noqa: PLC0415

        found = checks.refuse_foreign_objects(props)
        users.check_user_secrets(props, engine())
        secret_distribution.check({}, props, engine())
        checks.check_certificate(props, engine())
        steps.wait_for_terminating(props, found, engine())
        if not urns.is_in_state(requested_urn()):
            steps.release_field_managers(props, found)
        if desired.has_servers(props):
            checks.check_architecture(props)
        steps.dry_run_config({}, props, engine())
        steps.dry_run_sentinel_image({}, props, engine())
        steps.resize_claims({}, props, engine())
        if desired.has_servers(props):
            steps.ensure_shared_objects(props)
            steps.pause_or_resume(props, engine())
            props = {**props, _LOST: False}
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", dict(props))

    def on_read(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Record whether the instance is lost."""
        from valkeyctl.operations.preflight import steps  # noqa: PLC0415

        return dynamic.ReadResult(id_, {**props, _LOST: steps.is_lost(props)} if _LOST in props else props)

    def on_update(self, olds: Props, news: Props) -> Props:
        """Repeat the checks of `on_create`, and prepare the servers for a scale-in, pause or resume.

        Switchovers away from members to be removed, and the preparation for a pause, must happen here: the workloads
        are updated next, and they stop Pods regardless of role.
        """
        from valkeyctl.operations.auth import secret_distribution  # noqa: PLC0415
        from valkeyctl.operations.preflight import checks, desired, steps, trial, users, volumes  # noqa: PLC0415
        from valkeyctl.operations.preflight.conflicts import as_pause  # noqa: PLC0415

        if olds.get(_LOST) is False and steps.is_lost(news):
            raise ChangeRefusedError(
                "cannot recreate the lost instance",
                where=news["instance"],
                cause="its objects are gone, but Pulumi's state still has them",
                remedy="Run `pulumi up --refresh`. See docs/how-to/restore.md#recover-a-lost-namespace.",
            )
        found = checks.refuse_foreign_objects(news)
        users.check_user_secrets(news, engine())
        secret_distribution.check(olds, news, engine())
        checks.check_certificate(news, engine())
        steps.wait_for_terminating(news, found, engine())
        steps.delete_replaced_budgets(olds, news)
        steps.dry_run_config(olds, as_pause(news), engine())
        steps.dry_run_sentinel_image(olds, news, engine())
        steps.check_capacity(as_pause(news), engine())
        plans = volumes.plan_volumes(olds, news)
        trial.run_trials(olds, news, plans, engine())
        if desired.has_servers(news):
            steps.ensure_shared_objects(news)
            steps.prepare_scale_in(news, engine())
        # After the steps that can take long, because only a saved update lets a revert remove the marks.
        volumes.mark_outdated(plans, news)
        steps.resize_claims(olds, news, engine())
        if not desired.has_servers(news):
            return dict(news)
        steps.pause_or_resume(news, engine())
        secret_distribution.release(olds, news, engine())
        return {**news, _LOST: False}

    def on_delete(self, props: Props) -> None:
        """Delete what remains of the instance after all its other resources are gone. Idempotent.

        That includes the status and desired-state ConfigMaps, the Lease, orphaned Pods, and objects that an interrupted
        Pulumi run created without recording them in its state.

        PVCs are never deleted here, because they may be retained. They are annotated with the state that a recreated
        instance needs, such as the last primaries.
        """
        from valkeyctl.kube.ownership import delete_owned  # noqa: PLC0415
        from valkeyctl.kube.records.status import delete_runtime_objects  # noqa: PLC0415
        from valkeyctl.operations.auth import secret_distribution  # noqa: PLC0415
        from valkeyctl.operations.preflight import desired, orphans  # noqa: PLC0415
        from valkeyctl.operations.session import kube_client  # noqa: PLC0415
        from valkeyctl.operations.teardown import save_retained_state  # noqa: PLC0415

        secret_distribution.delete(props, engine())
        ref = instance_ref_of(props)
        api, owner_ids = kube_client(ref), owners({}, props)
        leftovers = {item for item in desired.objects_of(props) if item.kind != "PersistentVolumeClaim"}
        if desired.has_servers(props):
            leftovers |= desired.workloads_of(api, ref)
        for item in delete_owned(api, ref.namespace, leftovers, owner_ids):
            engine().info(f"deleted {item.kind} {item.name}, left over from an interrupted update")
        orphans.delete_orphans(props, engine())
        if desired.has_servers(props):
            save_retained_state(api, ref.namespace, ref.instance, ref.owner, desired.claims_of(props))
            delete_runtime_objects(api, ref.namespace, ref.instance, owner_ids)


@dataclass(frozen=True, kw_only=True)
class PreflightArgs:
    """The location, Pods and volumes of an instance, or of a standalone set of Sentinels.

    Attributes:
        pod_templates: The fields of a `PodTemplate` for each kind of Pod, which the API server validates in a dry
            run.
        job_templates: The same for each CronJob, with its spec as the template. Only `check` receives them.
        storage: `{"size", "storageClassName", "retain"}` of each Pod's PVC, or None without PVCs.
        start: `{"image", "settings", "modules"}` with what requires a restart, or None if an official image runs
            with the defaults. If it changes, or no running server can test the live settings, a temporary server
            tests the image and all settings.
        dry_run_placement: Scheduling fields of the Pod of that temporary server. A change causes no dry run.
        tls: The argument of `check_certificates`, or None without TLS.
    """

    owner: pulumi.Input[str]
    namespace: pulumi.Input[str]
    instance: pulumi.Input[str]
    pod_templates: pulumi.Input[Sequence[tuple[str, str, Mapping[str, Any]]]]
    job_templates: pulumi.Input[Sequence[tuple[str, str, Mapping[str, Any]]]] = ()
    storage: pulumi.Input[Mapping[str, Any] | None]
    start: pulumi.Input[Mapping[str, Any] | None]
    dry_run_placement: pulumi.Input[Mapping[str, Any] | None]
    version: pulumi.Input[str | None]
    tls: pulumi.Input[Mapping[str, Any] | None]
    cluster_domain: pulumi.Input[str | None]


@dataclass(frozen=True, kw_only=True)
class ServerInputs:
    """The desired state of the servers; the defaults stand for none. See also `AssignmentInputs`.

    Attributes:
        persistent: Whether the servers keep their data on the volumes when they stop.
        settings: The live settings. A change is tested on a running server of the same minor version as `version`,
            if one responds, before it is written.
        users: The encoded `UserSpec` records. Changed rules are tested like `settings`.
        connection_secrets: The encoded `ConnectionSecretSpec` records.
        replicas: Number of replicas per primary.
        client_secret: `{"secretName", "key"}` of the applications' password.
    """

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


@dataclass(frozen=True, kw_only=True)
class TopologyInputs:
    """The inputs that only some topologies have.

    Attributes:
        architecture: "replica" or "failover". None or "cluster" means a cluster. "sentinel" means a standalone set
            of Sentinels, which skips the checks and steps for servers.
        source: The `source` input of `PrimaryAssignment`.
        sentinels: The `sentinel` input of `PrimaryAssignment`. Sentinels are deregistered before a scale-in.
        sentinel_storage: Like `storage`, for the instance's own Sentinels. False if they have no PVCs.
        sentinel_start: `{"image", "placement"}` of a temporary server that tests the image of the instance's own
            Sentinels. None if they run the servers' image or an official one.
    """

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
    before the first write. The resource also creates the status ConfigMap, the desired-state ConfigMap and the Lease,
    which `pulumi up` and the agents share outside Pulumi's Kubernetes provider. It is deleted last, and removes them.

    Attributes:
        larger_claims: The size of each existing PVC that is larger than the spec, by name. See `claim_size`.
        mutations: The values that admission replaces in the Pod templates of the workloads. See `admitted`.
        restricted_endpoints: True if the agents need OpenShift's permission to write their EndpointSlices.
    """

    larger_claims: pulumi.Output[Mapping[str, str] | None]
    mutations: pulumi.Output[Mapping[str, Any] | None]
    restricted_endpoints: pulumi.Output[bool | None]

    def __init__(
        self,
        name: str,
        connection: Connection,
        args: PreflightArgs,
        *,
        servers: ServerInputs,
        topology: TopologyInputs,
        provider_id: pulumi.Input[str] | None,
        opts: pulumi.ResourceOptions,
    ) -> None:
        """Declare the checks. They start when the block of `collecting_objects` ends.

        `provider_id` is the ID of the program's Kubernetes provider, if `connection` is derived from it.
        """
        self._objects: list[Mapping[str, pulumi.Input[str]]] = []
        # Not an Output, because one unknown name would make the whole list unknown.
        self._all_objects = asyncio.Future[object]()
        props: dict[str, Any] = {
            **connection.props(),
            **vars(args),
            **vars(servers),
            **vars(topology),
            "objects": self._all_objects,
            # As JSON, because Pulumi passes integers as floats. Not compared in `diff`, because only `check` uses it.
            "pod_templates": _as_json(args.pod_templates),
            "job_templates": _as_json(args.job_templates),
            "provider_id": provider_id,
            **dict.fromkeys(("larger_claims", "mutations", "restricted_endpoints")),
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

    def admitted(self, workload: str, template: pulumi.Input[T]) -> pulumi.Output[T]:
        """Return a template with the values that admission would store, so that Pulumi reports no drift for them.

        `workload` is the name under which the template is in `pod_templates` or `job_templates`.
        """
        both = pulumi.Output.all(template, _detached(self.mutations))
        return both.apply(lambda known: with_mutations(workload, known[0], known[1]))

    def restricts_endpoints(self) -> pulumi.Output[bool]:
        """Return `restricted_endpoints`, for use in the inputs of an object."""
        return _detached(self.restricted_endpoints).apply(bool)
