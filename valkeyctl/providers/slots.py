"""The dynamic resource that reconciles the membership, slots and roles of a cluster."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.dataplane.slots import EMPTY
from valkeyctl.operations.preflight.immutable import ROLLING_KEYS, planned_inputs
from valkeyctl.operations.preview import (
    foretell_settings,
    has_more_memory,
    planned_moves,
    told_moves,
    told_room,
    told_strays,
)
from valkeyctl.operations.props import changed, checked_inputs, declaration_of, input_keys, is_unknown, place_of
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
        if replaces or is_unknown([news.get(key) for key in input_keys()]):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        changed_keys = changed(olds, news, input_keys())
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
        self, name: str, *, connection: Connection, opts: pulumi.ResourceOptions | None = None, **inputs: Any
    ) -> None:
        """Declare the desired state. `inputs` are the fields of `Declaration` and of its topology's section."""
        props: dict[str, Any] = {
            **connection.props(),
            **checked_inputs(inputs),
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
