"""The dynamic resource that reconciles a replication group and its Sentinel monitoring."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.preview import foretell_sentinels, foretell_settings
from valkeyctl.operations.props import changed, checked_inputs, input_keys, is_unknown
from valkeyctl.providers.base import Connection, Props, Provider, options
from valkeyctl.providers.pulumi_compat import engine, requested_urn

if TYPE_CHECKING:
    from valkeyctl.operations.drift import Observation

#: Inputs whose change causes a switchover or replaces Pods. A preview queries the servers to list those steps.
ROLLING_KEYS = ("architecture", "replicas", "workload_revision", "primary_ordinal", "handover")
#: Outputs that keep their previous value if an update does not report one.
_RETAINED_OUTPUTS = ("server_version", "primary")
#: Output that records that the instance has been Ready. The status ConfigMap does too, but it can be deleted.
_FORMED = "formed"


class PrimaryAssignmentProvider(Provider):
    """The provider of PrimaryAssignment. Pulumi pickles it by reference, so its import path must not change."""

    one_per_instance = True

    def check_it(self, olds: Props, news: Props) -> Props:  # noqa: ARG002
        """Reject a `primary` or switchover target that is not a member. `Preflight` checks the running instance."""
        from valkeyctl.operations.preflight.immutable import refuse_nobody  # noqa: PLC0415

        refuse_nobody(news)
        return news

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed or the servers have drifted, and log the planned steps.

        A change between `replica` and `failover` is an update, not a replacement.
        """
        replaces = changed(olds, news, ("namespace", "instance"))
        if replaces or is_unknown([news.get(key) for key in input_keys()]):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        changed_keys = changed(olds, news, input_keys())
        for line in (*foretell_settings(olds, news), *foretell_sentinels(olds, news)):
            engine().to_do(line)
        allow_data_loss = bool(news.get("allow_data_loss"))
        if changed_keys and not changed(olds, news, ROLLING_KEYS) and not allow_data_loss:
            return dynamic.DiffResult(changes=True, replaces=replaces)
        observed = _observe(olds, news, {} if changed_keys else olds)
        if observed.problem:
            engine().progress(observed.problem)  # Only as progress: Preflight reports it where it matters.
        if loss := observed.loss(consent=allow_data_loss):
            engine().to_do(loss, warn=True)
        # The observed repair steps are irrelevant if the spec is about to change.
        for line in (*(() if changed_keys else observed.steps), *observed.rolling):
            engine().to_do(line)
        if not observed.told_to_agents and not observed.problem and not changed_keys:
            engine().to_do("tell the Pods' agents what is declared")
        return dynamic.DiffResult(changes=bool(changed_keys) or not observed.needs_nothing(olds), replaces=replaces)

    def create_it(self, props: Props) -> dynamic.CreateResult:
        """Reconcile the replication group. Idempotent: it adopts an existing group, and completes a partial one."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", _reconcile({}, props))

    def read_it(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Return the observed state. If no server responds, keep the resource with the phase Unreachable."""
        return dynamic.ReadResult(id_, {**props, **_observe(props, props, props).outputs})

    def update_it(self, olds: Props, news: Props) -> Props:
        """Reconcile the replication group, keeping the last known primary and version if none is reported."""
        return {**{key: olds[key] for key in _RETAINED_OUTPUTS if key in olds}, **_reconcile(olds, news)}

    def delete_it(self, props: Props) -> None:
        """Mark the instance as being deleted, and remove it from any Sentinels that outlive it.

        Requires only the API server; unreachable Sentinels cause a warning. Raises ChangeRefused if another stack now
        owns the instance.
        """
        from valkeyctl.operations.replication.teardown import take_leave  # noqa: PLC0415

        take_leave(props, engine(), requested_urn())


def _was_ready(outputs: Props) -> bool:
    return bool(outputs.get(_FORMED))


def _observe(olds: Props, news: Props, known: Props) -> Observation:
    """Observe the instance. If the outputs in `known` are Ready but the instance is not, retry once; see `settled`."""
    from valkeyctl.operations.drift import settled  # noqa: PLC0415
    from valkeyctl.operations.props import declaration_of  # noqa: PLC0415
    from valkeyctl.operations.replication.drift import look  # noqa: PLC0415
    from valkeyctl.operations.replication.paused import look_paused  # noqa: PLC0415

    declaration, formed = declaration_of(news, olds), _was_ready(olds)
    if declaration.paused:
        return look_paused(declaration, formed=formed)
    revision = str(news.get("workload_revision") or "")
    return settled(lambda s: look(declaration, formed=formed, revision=revision, timeout_s=s), known)


def _reconcile(olds: Props, news: Props) -> Props:
    from valkeyctl.operations.props import declaration_of  # noqa: PLC0415
    from valkeyctl.operations.replication.paused import run_paused  # noqa: PLC0415
    from valkeyctl.operations.replication.update import run  # noqa: PLC0415

    declaration = declaration_of(news, olds)
    reconcile = run_paused if declaration.paused else run
    return {**news, **reconcile(declaration, engine(), engine().progress, formed=_was_ready(olds))}


class PrimaryAssignment(dynamic.Resource, module="valkey", name="PrimaryAssignment"):
    """The roles and Sentinel monitoring of a replication group. Each `replica` or `failover` instance has one.

    It depends on the instance's StatefulSet, and on the `SentinelMonitor` of the instance's own Sentinels.
    """

    phase: pulumi.Output[str]
    conditions: pulumi.Output[list[dict[str, str]]]
    endpoints: pulumi.Output[dict[str, Any]]
    primary: pulumi.Output[str]
    server_version: pulumi.Output[str]
    secret_name: pulumi.Output[str]

    def __init__(
        self, name: str, *, connection: Connection, opts: pulumi.ResourceOptions | None = None, **inputs: Any
    ) -> None:
        """Declare the desired state. `inputs` are the fields of `Declaration` and of its topology's section."""
        props: dict[str, Any] = {
            **connection.props(),
            **checked_inputs(inputs),
            # Pulumi creates output attributes only for the properties that are listed here.
            "formed": None,
            "phase": None,
            "conditions": None,
            "endpoints": None,
            "primary": None,
            "server_version": None,
            "secret_name": None,
        }
        super().__init__(PrimaryAssignmentProvider(), name, props, options(opts))
