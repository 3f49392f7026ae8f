"""The dynamic resource that reconciles a replication group and its Sentinel monitoring."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.operations.preview import foretell_sentinels, foretell_settings
from valkeyctl.operations.props import changed, is_unknown
from valkeyctl.providers.base import Connection, Props, Provider, options
from valkeyctl.providers.pulumi_compat import engine, requested_urn

if TYPE_CHECKING:
    from valkeyctl.operations.drift import Observation

#: Inputs whose change requires an update.
DECLARED_KEYS = (
    "owner",
    "namespace",
    "instance",
    "architecture",
    "replicas",
    "port",
    "credentials",
    "timeout_s",
    "allow_data_loss",
    "persistent",
    "heal",
    "settings",
    "workload_revision",
    "version",
    "primary_ordinal",
    "handover",
    "automatic_failover_s",
    "sentinel",
    "paused",
    "context",
    "kubeconfig",
    "transport",
)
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
        from valkeyctl.operations.replication.props import refuse_nobody  # noqa: PLC0415

        refuse_nobody(news)
        return news

    def diff_it(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed or the servers have drifted, and log the planned steps.

        A change between `replica` and `failover` is an update, not a replacement.
        """
        replaces = changed(olds, news, ("namespace", "instance"))
        if replaces or is_unknown([news.get(key) for key in DECLARED_KEYS]):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        changed_keys = changed(olds, news, DECLARED_KEYS)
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
    from valkeyctl.operations.replication.drift import look  # noqa: PLC0415
    from valkeyctl.operations.replication.paused import look_paused  # noqa: PLC0415
    from valkeyctl.operations.replication.props import declaration_of  # noqa: PLC0415

    declaration, formed = declaration_of(news, olds), _was_ready(olds)
    if declaration.paused:
        return look_paused(declaration, formed=formed)
    revision = str(news.get("workload_revision") or "")
    return settled(lambda s: look(declaration, formed=formed, revision=revision, timeout_s=s), known)


def _reconcile(olds: Props, news: Props) -> Props:
    from valkeyctl.operations.replication.paused import run_paused  # noqa: PLC0415
    from valkeyctl.operations.replication.props import declaration_of  # noqa: PLC0415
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
        self,
        name: str,
        *,
        connection: Connection,
        owner: pulumi.Input[str],
        namespace: pulumi.Input[str],
        instance: pulumi.Input[str],
        architecture: str,
        replicas: pulumi.Input[int],
        port: pulumi.Input[int] = 6379,
        credentials: Mapping[str, pulumi.Input[str] | None] | None = None,
        timeout_s: pulumi.Input[float] = 600,
        allow_data_loss: pulumi.Input[bool] = False,
        persistent: pulumi.Input[bool] = False,
        heal: pulumi.Input[bool] = True,
        settings: Mapping[str, Mapping[str, str]] | None = None,
        workload_revision: pulumi.Input[str] = "",
        version: pulumi.Input[str] | None = None,
        primary_ordinal: pulumi.Input[int] | None = None,
        handover: Mapping[str, pulumi.Input[Any]] | None = None,
        automatic_failover_s: pulumi.Input[int] | None = None,
        sentinel: Mapping[str, Any] | None = None,
        paused: pulumi.Input[bool] = False,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """Declare the desired state of the replication group. See `SlotAssignment` for the shared arguments.

        Args:
            architecture: "replica" or "failover".
            timeout_s: Time limit in seconds for one `pulumi up` of the instance. Pulumi's custom timeouts do not reach
                a dynamic provider.
            allow_data_loss: Permits continuing although a missing member may have newer data.
            primary_ordinal: Ordinal of the desired primary. None keeps the current primary.
            handover: `{"to": "<ordinal>" | "any", "token": …}`. Each new token causes one switchover. Mutually
                exclusive with `primary_ordinal`.
            automatic_failover_s: For `replica`, the duration of the primary Lease in seconds. None disables automatic
                failover.
            sentinel: For `failover`, the Sentinel settings. Secrets are in the instance's namespace. The keys are:
                name: The monitored name.
                set: Name of the Sentinels' StatefulSet. If None, the Sentinels are reached only through `hosts`.
                namespace: Namespace of that StatefulSet, or None for the instance's.
                hosts: `<host>:<port>` of each Sentinel, as the members connect to it.
                replicas, port: Number of Sentinels, and their port.
                quorum, down_after_ms, failover_timeout_ms, parallel_syncs: The monitoring parameters.
                any_quorum: Whether a quorum below a majority is allowed.
                ids: Map from ordinal to Sentinel ID (40 hexadecimal digits), or None.
                credentials: `{"user", "secretName", "key"}` to authenticate to the Sentinels.
                monitor_as: Credentials with which the Sentinels authenticate to the servers, or None for the instance's
                    `credentials`.
                own: Whether this instance owns the Sentinels.
        """
        props: dict[str, Any] = {
            **connection.props(),
            "owner": owner,
            "namespace": namespace,
            "instance": instance,
            "architecture": architecture,
            "replicas": replicas,
            "port": port,
            "credentials": dict(credentials) if credentials is not None else None,
            "timeout_s": timeout_s,
            "allow_data_loss": allow_data_loss,
            "persistent": persistent,
            "heal": heal,
            "settings": {how: dict(values) for how, values in settings.items()} if settings is not None else None,
            "workload_revision": workload_revision,
            "version": version,
            "primary_ordinal": primary_ordinal,
            "handover": dict(handover) if handover is not None else None,
            "automatic_failover_s": automatic_failover_s,
            "sentinel": dict(sentinel) if sentinel is not None else None,
            "paused": paused,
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
