"""The dynamic resource that reconciles the membership, slots and roles of a cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.slots import EMPTY
from valkeyctl.operations.preflight.immutable import DECLARED_KEYS, ROLLING_KEYS, planned_inputs
from valkeyctl.operations.preview import (
    foretell_settings,
    has_more_memory,
    planned_moves,
    told_moves,
    told_room,
    told_strays,
)
from valkeyctl.operations.props import changed, declaration_of, is_unknown, place_of
from valkeyctl.providers.base import Connection, Props, Provider, options
from valkeyctl.providers.pulumi_compat import engine, requested_urn

if TYPE_CHECKING:
    from valkeyctl.dataplane.slots import SlotSet
    from valkeyctl.operations.drift import Seen


class SlotAssignmentProvider(Provider):
    """The provider of SlotAssignment. Pulumi pickles it by reference, so its import path must not change."""

    one_per_instance = True

    def check_it(self, olds: Props, news: Props) -> Props:
        """Add the planned slot layout to the inputs, so that the preview shows it."""
        from valkeyctl.dataplane.errors import ValkeyctlError  # noqa: PLC0415
        from valkeyctl.kube.status import read_status  # noqa: PLC0415
        from valkeyctl.operations.session import api_of  # noqa: PLC0415

        live = None
        place = place_of(news)
        if not olds.get("layout") and not is_unknown([place.namespace, place.context, place.kubeconfig]):
            # Preflight reports an unreachable API server, so that the error appears only once.
            with contextlib.suppress(ValkeyctlError):
                live = read_status(api_of(place), place.namespace, place.instance)
        return planned_inputs(olds, news, live)

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed or the cluster has drifted, and log the planned steps."""
        replaces = changed(olds, news, ("namespace", "instance"))
        if replaces or is_unknown([news.get(key) for key in DECLARED_KEYS]):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        changed_keys = changed(olds, news, DECLARED_KEYS)
        for line in foretell_settings(olds, news):
            engine().to_do(line)
        before, planned, formed = _as_planned(olds), _as_planned(news), _was_ready(olds)
        moving, more_memory = planned_moves(before, news) if changed_keys else EMPTY, has_more_memory(before, news)
        allow_data_loss = bool(news.get("allow_data_loss"))
        if changed(olds, news, ROLLING_KEYS) or not changed_keys or allow_data_loss:
            known = {} if changed_keys else olds
            observed = _observe(planned, known, formed=formed, moving=moving, more_memory=more_memory)
        elif moving:
            observed = _observe(planned, {}, formed=formed, moving=moving, more_memory=more_memory, briefly=True)
        else:
            return dynamic.DiffResult(changes=True, replaces=replaces)
        if observed.problem:
            engine().progress(observed.problem)  # Only as progress: Preflight reports it where it matters.
        if moving:
            moves = told_moves(before, news, observed.weight, done=observed.moved)
        else:
            moves = told_strays(observed.weight) if observed.weight is not None else ""
        slots = (moves,) if moves else ()
        if loss := observed.loss(consent=allow_data_loss):
            engine().to_do(loss, warn=True)
        # The observed repair steps are irrelevant if the spec is about to change.
        todo = () if changed_keys else observed.steps
        for line in (*todo, *observed.rolling, *slots) if observed.slots_last else (*slots, *todo, *observed.rolling):
            engine().to_do(line)
        if moving and (capacity_warning := told_room(observed.crowded)):
            engine().warn(capacity_warning)
        if not observed.told_to_agents and not observed.problem and not changed_keys:
            engine().to_do("tell the Pods' agents what is declared")
        return dynamic.DiffResult(changes=bool(changed_keys) or not observed.needs_nothing(olds), replaces=replaces)

    def create_it(self, props: Props) -> dynamic.CreateResult:
        """Reconcile the cluster. Idempotent: it adopts an existing cluster, and completes a partly formed one."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", _reconcile(props))

    def read_it(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Return the observed state. If no node responds, keep the resource with the phase Unreachable."""
        planned = _as_planned(props)
        observed = _observe(planned, props, formed=_was_ready(props))
        kept = {_PLANNED: planned["layout"]} if _was_ready(props) else {}
        return dynamic.ReadResult(id_, {**props, **kept, **observed.outputs})

    def update_it(self, olds: Props, news: Props) -> Props:
        """Reconcile the cluster, keeping the last known server version if none is reported."""
        return {**{key: olds[key] for key in _RETAINED_OUTPUTS if key in olds}, **_reconcile(news, olds)}

    def delete_it(self, props: Props) -> None:
        """Mark the instance as being deleted, which releases its shard guards. Requires only the API server.

        Raises ChangeRefused if another stack now owns the instance.
        """
        from valkeyctl.operations.teardown import say_it_goes  # noqa: PLC0415

        say_it_goes(place_of(props), requested_urn())


#: Outputs that keep their previous value if an update does not report one.
_RETAINED_OUTPUTS = ("server_version",)


#: Output that holds the planned layout, because the output `layout` holds the observed one.
_PLANNED = "planned_layout"


def _as_planned(props: Props) -> Props:
    """Return `props` with the planned layout in place of the observed one, so that outputs compare with inputs."""
    return {**props, "layout": props.get(_PLANNED) or props.get("layout")}


def _was_ready(outputs: Props) -> bool:
    """Return whether the instance has been Ready. Only then do the outputs include the planned layout."""
    return bool(outputs.get(_PLANNED))


def _observe(
    planned: Props,
    known: Props,
    *,
    formed: bool,
    moving: SlotSet | None = None,
    more_memory: bool = False,
    briefly: bool = False,
) -> Seen:
    """Observe the cluster. If the outputs in `known` are Ready but the cluster is not, retry once; see `settled`."""
    from valkeyctl.operations.drift import look, look_briefly, settled  # noqa: PLC0415
    from valkeyctl.operations.paused import look_paused  # noqa: PLC0415

    declaration = replace(declaration_of(planned), more_memory=more_memory)
    if declaration.paused:
        return look_paused(declaration, formed=formed)
    if briefly and moving:
        return look_briefly(declaration, formed=formed, moving=moving)
    revision = str(planned.get("workload_revision") or "")
    observe_fully = partial(look, declaration, formed=formed, revision=revision, moving=moving)
    return settled(lambda timeout_s: observe_fully(timeout_s=timeout_s), known)


def _reconcile(props: Props, olds: Props | None = None) -> Props:
    from valkeyctl.operations.paused import run_paused  # noqa: PLC0415
    from valkeyctl.operations.update import run  # noqa: PLC0415

    before = _as_planned(olds or {})
    formed = _was_ready(before)
    declaration = replace(
        declaration_of(props),
        new_layout=bool(planned_moves(before, props)),
        more_memory=has_more_memory(before, props),
    )
    if declaration.paused:
        paused_result = run_paused(declaration, engine(), engine().progress, formed=formed)
        # An instance that was created paused has never been Ready, so it records no planned layout.
        return {**props, **({_PLANNED: props["layout"]} if paused_result.formed else {}), **paused_result.outputs}
    outputs = run(declaration, engine(), engine().progress, formed=formed)
    return {**props, _PLANNED: props["layout"], **outputs}


class SlotAssignment(dynamic.Resource, module="valkey", name="SlotAssignment"):
    """The membership, slots and roles of a cluster. Each cluster has one, which depends on all its shards."""

    phase: pulumi.Output[str]
    conditions: pulumi.Output[list[dict[str, str]]]
    endpoints: pulumi.Output[dict[str, Any]]
    layout: pulumi.Output[dict[str, str]]
    primaries: pulumi.Output[dict[str, str]]
    server_version: pulumi.Output[str]
    secret_name: pulumi.Output[str]

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        owner: pulumi.Input[str],
        namespace: pulumi.Input[str],
        instance: pulumi.Input[str],
        shards: pulumi.Input[int],
        replicas: pulumi.Input[int],
        slots: Mapping[str, str] | None = None,
        port: pulumi.Input[int] = 6379,
        credentials: Mapping[str, pulumi.Input[str] | None] | None = None,
        timeout_s: pulumi.Input[float] = 600,
        allow_data_loss: pulumi.Input[bool] = False,
        node_timeout_ms: pulumi.Input[int] | None = None,
        persistent: pulumi.Input[bool] = False,
        takeover_after_s: pulumi.Input[float] | None = None,
        heal: pulumi.Input[bool] = True,
        migration: Mapping[str, pulumi.Input[Any]] | None = None,
        settings: Mapping[str, Mapping[str, str]] | None = None,
        workload_revision: pulumi.Input[str] = "",
        version: pulumi.Input[str] | None = None,
        primary_ordinals: Mapping[str, int] | None = None,
        spread_primaries: pulumi.Input[bool] | None = None,
        prefer_ordinal_zero: pulumi.Input[bool] | None = None,
        parallel_shards: pulumi.Input[int] = 1,
        paused: pulumi.Input[bool] = False,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """Declare the desired state of the cluster.

        Args:
            owner: Owner annotation of the instance's objects.
            replicas: Number of replicas per primary.
            slots: Explicit layout by shard number, `{"0": "0-5460", …}`, that covers 0 to 16383 exactly once. None
                balances the slots with the fewest moves.
            credentials: `{"user", "secretName", "key"}` to authenticate to the servers, and "tls" with the name of the
                certificate Secret if TLS is enabled.
            timeout_s: Time limit in seconds for one `pulumi up` of the instance, extended while slots migrate (ADR
                0003). Pulumi's custom timeouts do not reach a dynamic provider.
            allow_data_loss: Permits assigning the slots of a shard that has lost every copy to empty nodes.
            node_timeout_ms: The configured `cluster-node-timeout`. If given, a new cluster serves as soon as it is
                formed (ADR 0009), and a different value on a running server is reverted.
            persistent: Whether the servers keep their data on volumes. If so, all volumes being empty is data loss.
            takeover_after_s: Seconds for which a majority of the primaries must be unreachable before the best replicas
                take over without an election. None disables takeover.
            heal: Whether the agents reconcile the instance between Pulumi runs.
            migration: `{"max_parallel": …, "method": "auto" | "atomic" | "keys", "pipeline": …}`.
            settings: `{"live": {name: value}, "restart": {…}}`. Previews show them, so they must contain no secret. The
                agents apply the live ones, and this resource verifies them on every member at the end.
            workload_revision: Any string that changes when the Pod templates do.
            version: Server version, such as "9.1.2", or None if the image tag has none.
            primary_ordinals: Map from shard to the ordinal of its desired primary, such as `{"0": 1}`.
            spread_primaries: Whether to spread the primaries of the other shards across zones and Kubernetes nodes.
            prefer_ordinal_zero: Whether ordinal 0 breaks ties in that spread. No effect without `spread_primaries`.
            parallel_shards: Number of shards whose outdated Pods are replaced at a time.
            paused: Whether all Pods are stopped. The update completes when the last Pod is gone. Shards, replicas,
                slots and version cannot change while paused.
        """
        props: dict[str, Any] = {
            **connection.props(),
            "owner": owner,
            "namespace": namespace,
            "instance": instance,
            "shards": shards,
            "replicas": replicas,
            "slots": dict(slots) if slots is not None else None,
            "port": port,
            "credentials": dict(credentials) if credentials is not None else None,
            "timeout_s": timeout_s,
            "allow_data_loss": allow_data_loss,
            "node_timeout_ms": node_timeout_ms,
            "persistent": persistent,
            "takeover_after_s": takeover_after_s,
            "heal": heal,
            "migration": dict(migration) if migration is not None else None,
            "settings": {how: dict(values) for how, values in settings.items()} if settings is not None else None,
            "workload_revision": workload_revision,
            "version": version,
            "primary_ordinals": dict(primary_ordinals) if primary_ordinals is not None else None,
            "spread_primaries": spread_primaries,
            "prefer_ordinal_zero": prefer_ordinal_zero,
            "parallel_shards": parallel_shards,
            "paused": paused,
            # Pulumi creates output attributes only for the properties that are listed here. `check` fills in `layout`.
            "layout": None,
            "phase": None,
            "conditions": None,
            "endpoints": None,
            "primaries": None,
            "server_version": None,
            "secret_name": None,
        }
        super().__init__(SlotAssignmentProvider(), name, props, options(opts))
