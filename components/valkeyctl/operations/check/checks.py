"""The checks that `Preflight` runs before the first write.

A failed check raises a ValkeyctlError, usually ChangeRefusedError. Any check can also raise API errors.
"""

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from valkeyctl.backup.restore.versions import downgrade_remedy
from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.info import minor_version_tuple
from valkeyctl.dataplane.view import ObservedServer
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiError, KubeError, SecretMissingError
from valkeyctl.kube.api.objects import Object, terminating
from valkeyctl.kube.labels import CLUSTER, WorkloadKind, desired_state_name, sentinel_set_name
from valkeyctl.kube.ownership import ObjectRef
from valkeyctl.kube.pods.orphans import Orphan, find_orphans
from valkeyctl.kube.pods.workloads import shard_of
from valkeyctl.kube.secrets import (
    read_user_secret,
)
from valkeyctl.operations.check.immutable import refuse_fewer_shards, refuse_unsafe
from valkeyctl.operations.check.persistence.storage import refuse_without_last_primaries
from valkeyctl.operations.inputs.change import Change, PreflightInputs, last_status, retained_status
from valkeyctl.operations.inputs.instance import PendingObject
from valkeyctl.operations.observe.live_instance import find_instance
from valkeyctl.operations.observe.release import check_release
from valkeyctl.operations.plan.rollout import nodes_blocking_downgrade
from valkeyctl.operations.steps.auth.user_check import newline_warnings
from valkeyctl.operations.topology.source.reports import current_source

#: The first version that enables native sidecar containers by default. The agent runs as one.
MIN_KUBERNETES_VERSION = (1, 29)
_VERSION_PATTERN = re.compile(r"v?(\d+)\.(\d+)")
#: For each custom kind, the project that installs its CRD, and the spec key that creates such an object.
_CUSTOM_KINDS = {
    "Certificate": ("cert-manager", "networking.tls.certificate.issuerRef"),
    "PodMonitor": ("the Prometheus Operator", "monitoring.podMonitor"),
    "PrometheusRule": ("the Prometheus Operator", "monitoring.prometheusRule"),
}
#: Seconds to wait for a custom kind. Pulumi reports a CRD as created before the API server serves it.
CRD_TIMEOUT_S = 5.0


class KubernetesTooOldError(KubeError):
    """The Kubernetes cluster is older than the oldest supported version."""


def check_platform(change: Change) -> None:
    """Reject an unsupported Kubernetes version, and objects of a custom kind that the API server does not serve.

    In `check`, the latter is a warning. Uses API discovery, which needs no RBAC rule for CustomResourceDefinitions.
    """
    api = change.new.api
    objects = change.new.objects
    check_kubernetes_version(api)
    timeout_s = 0.0 if change.is_planning else CRD_TIMEOUT_S
    for api_version, kind in sorted({(item.api_version, item.kind) for item in objects if item.kind in _CUSTOM_KINDS}):
        if Poll(f"the CRD of {kind}", timeout_s, POLL_S).until(partial(_is_served, api, api_version, kind)):
            continue
        project, key = _CUSTOM_KINDS[kind]
        error = ChangeRefusedError(
            f"the {kind} CustomResourceDefinition of {project} is not installed",
            where=key,
            cause=f"the API server does not serve {kind} in {api_version}",
            remedy=f"Install {project} first, or remove `{key}`. If this program installs it, add that resource to "
            "the instance's `depends_on`.",
        )
        definition = f"{kind.lower()}s.{api_version.partition('/')[0]}"
        change.report_missing(error, PendingObject("CustomResourceDefinition", definition))


def _is_served(api: Api, api_version: str, kind: str) -> bool:
    served: list[Object] = (api.find(f"/apis/{api_version}") or {}).get("resources") or []
    return any(resource.get("kind") == kind for resource in served)


def refuse_foreign_objects(change: Change) -> None:
    """Reject existing objects that have another owner, or that an incompatible release has written."""
    if ObjectRef("v1", "ConfigMap", desired_state_name(change.new.instance)) in change.found:
        check_release(change.new.api, change.new)


def warn_of_adoption(change: Change) -> None:
    """Warn before adopting a running instance that has this stack's owner annotation but is not in its state.

    Backends without organizations all use the name `organization`, so the stacks of two users can have the same owner.
    """
    new = change.new
    if not change.is_new or change.is_in_state:
        return
    if any(key.kind in tuple(WorkloadKind) and not terminating(item) for key, item in change.found.items()):
        change.engine.warn(
            f"{new.instance} already exists with this stack's owner annotation ({new.owner}), but is not in "
            "Pulumi's state. `pulumi up` will adopt it, and `pulumi destroy` will delete it. This is expected after "
            "a lost state or with `--replace`. If it belongs to another user, rename your stack or share a backend."
        )


def refuse_unsafe_changes(change: Change) -> None:
    """Reject changes that lose data without consent."""
    new = change.new
    status = change.new.read_status()
    refuse_unsafe(change, status, runs=bool(change.running))
    last = status or retained_status(new)
    refuse_without_last_primaries(new, last.primaries)
    if new.cluster is not None and change.is_new and status is None:
        refuse_fewer_shards(new.shards, last.layout)


def check_kubernetes_version(api: Api) -> None:
    """Raise KubernetesTooOldError if the API server reports a version older than `MIN_KUBERNETES_VERSION`.

    A server that does not report its version is accepted, because it is most likely a recent one behind a proxy.
    """
    try:
        version_info = api.get("/version")
    except ApiError:
        return
    version = parse_kubernetes_version(version_info)
    if version is not None and version < MIN_KUBERNETES_VERSION:
        raise KubernetesTooOldError(
            f"Kubernetes {version[0]}.{version[1]} is not supported",
            cause="the agent runs as a native sidecar container, which requires Kubernetes "
            f"{MIN_KUBERNETES_VERSION[0]}.{MIN_KUBERNETES_VERSION[1]} or later",
            where=str(api.target.origin),
            remedy="Upgrade the Kubernetes cluster, or select another context.",
        )


def parse_kubernetes_version(values: Mapping[str, Any]) -> tuple[int, int] | None:
    """Return (major, minor) from a `/version` response, or None if it contains no version."""
    for text in (str(values.get("gitVersion") or ""), f"{values.get('major')}.{values.get('minor')}"):
        if match := _VERSION_PATTERN.match(text):
            return int(match[1]), int(match[2])
    return None


def refuse_downgrade(change: Change) -> None:
    """Reject a downgrade to a minor version that may be unable to read the existing data.

    The previous update may have been killed after upgrading some servers. If its inputs or the status have a newer
    version, the servers are queried, because an upgrade that has reached only replicas may still be reversible (see
    `nodes_blocking_downgrade`). If no server is reachable, as with retained PVCs, the status decides.
    """
    new = change.new
    version = change.new.version
    desired = minor_version_tuple(version)
    status = last_status(new)
    if desired is None or not status.formed or status.destroying:
        return
    known = [v for v in status.server_version.split(", ") if (minor_version_tuple(v) or desired) > desired]
    if not known and (minor_version_tuple(change.old.version) or desired) <= desired:
        return
    servers: Collection[ObservedServer] = ()
    with suppress(ValkeyctlError):
        cluster = find_instance(new)
        servers = cluster.servers(new.cluster_shards) if cluster else ()
    if servers:
        # The volume of a temporary replica is discarded.
        are_temporary = bool(status.desired and status.desired.has_temporary_replica)
        newer = nodes_blocking_downgrade(bool(new.storage.size) and not are_temporary, servers, desired)
        if not newer:
            return
        known = sorted({node.version for node in newer})
    if not known:
        return
    raise ChangeRefusedError(
        f"cannot downgrade from Valkey {', '.join(known)} to {version}",
        where="version",
        cause="an older minor version cannot read the data of a newer one",
        remedy=downgrade_remedy(known[-1], desired),
    )


def check_user_secrets(change: Change) -> None:
    """Raise SecretMissingError if a user's Secret is missing, or has none of the user's keys. In `check`, only warn."""
    new = change.new
    for user in new.users:
        if user.secret is None:
            continue
        try:
            read_user_secret(new.api, new.namespace, user)
        except SecretMissingError as error:
            change.report_missing(error, PendingObject("Secret", user.secret, new.namespace))


def warn_of_newlines(change: Change) -> None:
    """Warn about each password that ends in a newline."""
    for warning in newline_warnings(change.new.api, change.new.namespace, change.new.client_secret, change.new.users):
        change.engine.warn(warning)


def check_source(change: Change) -> None:
    """Reject other changes together with a fence or a promotion."""
    old = change.old
    new = change.new
    desired = new.source
    changes_mode = new.paused or new.architecture != old.architecture
    # After a failed cutover, only the published state still has the source.
    if desired is None and not (changes_mode and old.architecture != CLUSTER):
        return
    current = current_source(new.api, new, old.source)
    if desired is not None and current is None:
        status = last_status(new)
        differs = {
            "`paused`": old.paused != new.paused,
            "`architecture`": old.architecture != new.architecture,
            "`replicas`": old.replicas != new.replicas,
            "`persistence`": old.storage != new.storage,
            "the Pod template": old.workload_revision != new.workload_revision,
        }
        if status.formed and not change.is_new and (other := next((key for key in differs if differs[key]), "")):
            raise ChangeRefusedError(
                f"cannot change {other} in the update that makes the instance a standby",
                where="standby",
                cause="a new Pod could not sync until the other instance is promoted",
                remedy="Apply the other changes first, and enable `standby` in a later `pulumi up`.",
            )
    elif desired is None and current is not None:
        key = "paused" if new.paused else "architecture"
        raise ChangeRefusedError(
            f"cannot change `{key}` in the update that stops replicating {current.address}",
            where=key,
            cause="the instance has no primary until then",
            remedy=f"Apply the change of `{current.key.partition('.')[0]}` first, and this one in a later `pulumi up`.",
        )


def refuse_orphan_removal(change: Change) -> None:
    """Reject a spec that removes or pauses an orphaned Pod, and warn about those that will be adopted.

    An orphan's StatefulSet was deleted without it (`kubectl delete --cascade=orphan`). Discovery does not find it, so
    nothing can migrate its slots, switch over or pause its writes before it is removed. If its StatefulSet is no longer
    declared, nothing would remove it at all.
    """
    old = change.old
    new = change.as_pause
    found = orphans_of(new, old.names_of("StatefulSet"))
    if dropped := [orphan.pod for orphan in found if not _is_declared(orphan, new)]:
        raise ChangeRefusedError(
            f"cannot remove or pause orphaned Pods: {', '.join(dropped)}",
            where="paused" if new.paused else new.instance,
            cause="their StatefulSet was deleted, and slot migration, switchover and pausing require it",
            remedy="Revert the change and run `pulumi up --refresh` to recreate the StatefulSet, and then apply the "
            "change again. To discard the Pods and any data that only they hold, run "
            f"`kubectl -n {new.namespace} delete pod {' '.join(dropped)}`.",
        )
    if found:
        names = ", ".join(orphan.pod for orphan in found)
        change.engine.warn(
            f"found orphaned Pods without a StatefulSet: {names}. `pulumi up` recreates the StatefulSet, which adopts "
            "them. Until then they count as missing, so the preview may be incomplete."
        )


def orphans_of(new: PreflightInputs, former: Collection[str] = ()) -> list[Orphan]:
    """Return the orphaned Pods of the declared and the `former` StatefulSets, and of any shard of the instance."""
    workloads = {*former, *new.names_of("StatefulSet")}
    # For a standalone set of Sentinels, the `instance` input includes the suffix `-sentinel`.
    name = new.instance if new.has_servers else new.instance.removesuffix(sentinel_set_name(""))

    def belongs_to_instance(workload: str) -> bool:
        return workload in workloads or (new.has_servers and shard_of(workload, name) is not None)

    return find_orphans(new.api, new.namespace, name, belongs_to_instance)


def _is_declared(orphan: Orphan, new: PreflightInputs) -> bool:
    if new.paused or orphan.workload not in new.names_of("StatefulSet"):
        return False
    if shard_of(orphan.workload, new.instance) is not None:
        return orphan.ordinal <= new.replicas
    return new.sentinel_config is None or orphan.ordinal < new.sentinel_config.replicas
