"""The first dynamic resource of an instance: runs the preflight checks and prepares Valkey for changes to the Pods."""

from contextlib import suppress
from dataclasses import replace

from pulumi import dynamic

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.apply.cleanup import delete_leftovers
from valkeyctl.operations.apply.preparation.sequence import prepare_creation, prepare_update
from valkeyctl.operations.check import chain
from valkeyctl.operations.check.lost import is_lost
from valkeyctl.operations.check.overrides import warn_of_overrides
from valkeyctl.operations.inputs.change import Change, parse_preflight, without_digest
from valkeyctl.operations.inputs.props import CONNECTION_KEYS, changed, is_unknown
from valkeyctl.operations.observe.temporary_replicas import has_leftover_copies
from valkeyctl.operations.report.preflight import preview
from valkeyctl.operations.steps.auth.secret_distribution import targets_of
from valkeyctl.operations.steps.overrides import refuse_planned_update
from valkeyctl.providers.base import Props, Provider
from valkeyctl.providers.resources.preflight import OBSERVED_KEYS
from valkeyctl.providers.run import Request

#: The inputs that only `check` receives. They are not stored, and cause no diff.
_CHECK_ONLY_KEYS = ("provider_id", "job_templates", "open_ingress", "pending_objects")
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
    "modules",
    "sentinel_start",
    "agent_image",
    "version",
    "replicas",
    "paused",
    "architecture",
    "sentinels",
    "source",
    "tls",
    "cluster_domain",
    "access",
    *OBSERVED_KEYS,
    *CONNECTION_KEYS,
)


class PreflightProvider(Provider):
    """The provider of Preflight. Pulumi pickles it by reference, so its import path must not change.

    The checks are in `operations/check/`, and change nothing. Only `create` and `update` continue with
    `operations/apply/preparation/sequence.py`, which switches primaries, pauses, resizes PVCs and deletes budgets.
    """

    one_per_instance = True
    hides_diff = True

    def on_check(self, olds: Props, news: Props, request: Request) -> Props:
        """Reject unsupported or unsafe changes, as early as the preview, and add what the checks observe.

        The Kubernetes objects use those observations. They are added to the inputs, because a preview knows only the
        outputs that are also inputs.

        Checks that need the Kubernetes cluster are skipped while an input is unknown.
        """
        change = _change(olds, news, request)
        _refuse_duplicate(change, request)
        results = chain.check(change)
        if results is None:
            observed = {key: olds[key] for key in OBSERVED_KEYS if key in olds}
        else:
            observed = results.inputs
            request.run.has_downtime[request.instance_key(change.new.owner)] = results.has_downtime
            request.run.outdated_claims[request.instance_key(change.new.owner)] = results.outdated_claims
        inputs = {key: value for key, value in news.items() if key not in _CHECK_ONLY_KEYS}
        return {**inputs, "former_owners": list(change.new.former_owners), **observed}

    def on_diff(self, olds: Props, news: Props, request: Request) -> dynamic.DiffResult:
        """Report a change if an input changed, or a resize, scale-in, pause or resume is pending. Log the steps.

        A new namespace or instance name is a replacement. A name that is unknown in the preview counts as an update.
        If it turns out to differ, `check` refuses it during `pulumi up`.
        """
        replaces = [key for key in changed(olds, news, ("namespace", "instance")) if not is_unknown(news[key])]
        differs = bool(changed(olds, news, (*_UPDATE_KEYS, "namespace")))
        if replaces or is_unknown(without_digest(news)):
            return dynamic.DiffResult(changes=bool(replaces or differs), replaces=replaces)
        change = _change(olds, news, request)
        needs_update = preview(change) or differs
        if needs_update and change.new.has_servers and not request.in_refresh:
            refuse_planned_update(change.new)
        return dynamic.DiffResult(changes=needs_update, replaces=[])

    def on_read(self, id_: str, props: Props, request: Request) -> dynamic.ReadResult:
        """Record whether the instance is lost (see `is_lost`), and whether its extra copies still exist.

        Warns of the overrides, because they fail a drift check.
        """
        outputs = parse_preflight(props)
        if outputs.has_servers:
            with suppress(ValkeyctlError):
                warn_of_overrides(Change.of(props, props, request.engine))
        if outputs.lost is not None:
            props = {**props, "lost": is_lost(outputs)}
        with suppress(ValkeyctlError):
            if props.get("has_leftover_copies") and not has_leftover_copies(outputs.api, outputs):
                props = {**props, "has_leftover_copies": None}
        return dynamic.ReadResult(id_, props)

    def on_create(self, props: Props, request: Request) -> dynamic.CreateResult:
        """Repeat the ownership and certificate checks, and prepare the objects for the first write."""
        change = _change({}, props, request)
        chain.run(chain.CREATE, change)
        prepare_creation(change)
        return dynamic.CreateResult(f"{props['namespace']}/{props['instance']}", _outputs(props, change))

    def on_update(self, olds: Props, news: Props, request: Request) -> Props:
        """Repeat the checks of `on_create`, and run the preparations, which change the instance."""
        change = _change(olds, news, request)
        chain.run(chain.UPDATE, change)
        prepare_update(change)
        return _outputs(news, change)

    def on_delete(self, props: Props, request: Request) -> None:
        """Delete what remains of the instance after all its other resources are gone, except for PVCs. Idempotent."""
        delete_leftovers(_change({}, props, request))


def _refuse_duplicate(change: Change, request: Request) -> None:
    """Raise ChangeRefusedError if another component of this program would write the same objects.

    This covers the instance, its connection Secrets, and the Roles that let it write them to other namespaces. The
    ownership check cannot detect this, because a stack's instances with the same name have the same owner annotation.
    """
    new = change.new
    if not request.key.server or "namespace" in new.unknown:
        return
    resources = request.run.resources
    resources.reserve(replace(request.key, kind="instance"), request.urn)
    for target in targets_of(new):
        key = replace(request.key, kind=target.kind, namespace=target.namespace, name=target.name)
        resources.reserve(key, request.urn)


def _outputs(news: Props, change: Change) -> Props:
    return {**news, "lost": False} if change.new.has_servers else news


def _change(olds: Props, news: Props, request: Request) -> Change:
    resources = request.run.resources
    change = Change.of(olds, news, request.engine, is_in_state=resources.is_in_state(request.key))
    return replace(change, is_refreshed=resources.is_refreshed(request.key))
