"""The checks that `Preflight` runs before the first write.

A failed check raises a ValkeyctlError, usually ChangeRefusedError. Any check can also raise API errors.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.dataplane.info import minor_version, minor_version_tuple
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiError, KubeError, SecretMissingError
from valkeyctl.kube.api.objects import Object, terminating
from valkeyctl.kube.labels import (
    CLUSTER,
    COMPONENT_LABEL,
    OWNER_ANNOTATION,
    WorkloadKind,
    desired_state_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    secret_name,
    status_name,
)
from valkeyctl.kube.ownership import ObjectRef, check_ownership, find_objects
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.kube.pods.workloads import kind_of
from valkeyctl.kube.records.desired_state import desired_state_path, published_architecture
from valkeyctl.kube.records.status import InstanceStatus, parse_status, read_status
from valkeyctl.kube.secrets import (
    is_pod_running,
    mounted_certificates,
    mounts_password_secret,
    password_in_use,
    password_restore_commands,
    read_credentials,
    running_servers,
)
from valkeyctl.operations.live_instance import SecretReference, find_instance
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.preflight import volumes
from valkeyctl.operations.preflight.cert_manager import refuse_issuer_change
from valkeyctl.operations.preflight.crds import refuse_missing_crds
from valkeyctl.operations.preflight.desired import (
    architecture_of,
    claims_of,
    has_servers,
    is_replication_group,
    objects_of,
    shards_of,
    workload_kind_of,
    workloads_of_other_kind,
)
from valkeyctl.operations.preflight.immutable import refuse_fewer_shards, refuse_unsafe
from valkeyctl.operations.preflight.storage import (
    missing_classes,
    refuse_mismatch_with_existing,
    refuse_without_last_primaries,
)
from valkeyctl.operations.preflight.tls import check_certificates
from valkeyctl.operations.preflight.trial import check_temporary_replicas
from valkeyctl.operations.props import InstanceRef, Props, instance_ref_of, is_unknown, owners
from valkeyctl.operations.release import check_release
from valkeyctl.operations.rollout.interim import has_temporary_replica
from valkeyctl.operations.rollout.plan import VersionedServer, nodes_blocking_downgrade
from valkeyctl.operations.session import kube_client
from valkeyctl.operations.teardown import RETAINED_STATE_ANNOTATION, read_retained_state


def refuse_foreign_objects(props: Props) -> Mapping[ObjectRef, Object]:
    """Return the instance's existing objects. Raises OwnershipError if any has another owner.

    Also rejects an unsupported Kubernetes version, objects whose CRD is missing, and those of an incompatible release.
    """
    ref = instance_ref_of(props)
    check_kubernetes_version(kube_client(ref))
    wanted = objects_of(props)
    refuse_missing_crds(kube_client(ref), wanted)
    if has_servers(props):
        wanted.append(ObjectRef("v1", "ConfigMap", status_name(ref.instance)))
        wanted.append(ObjectRef("v1", "ConfigMap", desired_state_name(ref.instance)))
        wanted.append(ObjectRef("coordination.k8s.io/v1", "Lease", ref.instance))
    if is_replication_group(props):
        wanted.append(ObjectRef("coordination.k8s.io/v1", "Lease", primary_lease_name(ref.instance)))
        for service in (primary_service_name(ref.instance), replicas_service_name(ref.instance)):
            wanted.append(ObjectRef("discovery.k8s.io/v1", "EndpointSlice", service))
    found = check_ownership(kube_client(ref), ref.namespace, wanted, owners({}, props))
    if ObjectRef("v1", "ConfigMap", desired_state_name(ref.instance)) in found:
        check_release(kube_client(ref), ref)
    return found


def check_volumes(
    olds: Props, news: Props, found: Mapping[ObjectRef, Object], running: Sequence[Object], engine: Engine
) -> None:
    """Reject an unsafe change of the volumes, and a temporary replica that could not work."""
    plans = volumes.plan_volumes(olds, news)
    volumes.refuse_stale_claims(olds, news, found, plans, running)
    volumes.refuse_unsafe_plans(olds, news, plans, running, engine)
    check_temporary_replicas(olds, news, plans, engine)


def check_workload_kind(olds: Props, news: Props) -> None:
    """Reject a change of `workloadType`. Existing workloads count too, because Pulumi's state may have been lost."""
    after = workload_kind_of(news)
    if olds:
        before = workload_kind_of(olds)
    else:
        existing = () if is_unknown(news) else workloads_of_other_kind(news).values()
        before = next((kind_of(item) for item in existing if not terminating(item)), after)
    if before is not after:
        raise ChangeRefusedError(
            f"cannot change `workloadType` from {before} to {after}",
            where="workloadType",
            cause=f"it is immutable: the {before}s would be deleted with all their data",
            remedy=f"Restore `workloadType: {before}`. To use {after}s, create a new instance, switch the applications "
            f"over, and then remove {news['instance']}.",
        )


def check_architecture(props: Props) -> None:
    """Reject a change from a cluster to a replication group, or the reverse."""
    claims = [item for item in objects_of(props) if item.kind == "PersistentVolumeClaim"]
    refuse_topology_change(instance_ref_of(props), architecture_of(props), owners({}, props), claims)


def check_existing_volumes(news: Props, found: Mapping[ObjectRef, Object]) -> None:
    """Reject storage that differs from the existing volumes of an instance that is not in Pulumi's state."""
    # Ignore terminating objects, such as after a recent destroy: `create` waits until they are gone.
    refuse_mismatch_with_existing(
        instance_ref_of(news), news, [key for key, item in found.items() if not terminating(item)]
    )


def warn_of_adoption(news: Props, found: Mapping[ObjectRef, Object], engine: Engine) -> None:
    """Warn before adopting a running instance that has this stack's owner annotation but is not in its state.

    Backends without organizations all use the name `organization`, so the stacks of two users can have the same owner.
    """
    if any(key.kind in tuple(WorkloadKind) and not terminating(item) for key, item in found.items()):
        engine.warn(
            f"{news['instance']} already exists with this stack's owner annotation ({news['owner']}), but is not in "
            "Pulumi's state. `pulumi up` will adopt it, and `pulumi destroy` will delete it. This is expected after "
            "a lost state or with `--replace`. If it belongs to another user, rename your stack or share a backend."
        )


def warn_of_missing_classes(olds: Props, news: Props, engine: Engine) -> None:
    """Warn if the StorageClass of new volumes does not exist."""
    for line in missing_classes(kube_client(instance_ref_of(news)), olds, news):
        engine.warn(line)


def refuse_unsafe_changes(olds: Props, news: Props, running: Sequence[Object]) -> None:
    """Reject changes that lose data without `allow_data_loss`, and a Secret whose password the servers do not use."""
    ref = instance_ref_of(news)
    api = kube_client(ref)
    status = read_status(api, ref.namespace, ref.instance)
    refuse_unsafe(olds, news, status, runs=bool(running))
    _refuse_password_change(ref, news.get("client_secret"), status, running)
    shards = shards_of(news)
    last_status = status or parse_status(
        {"metadata": {}, "data": read_retained_state(api, ref.namespace, claims_of(news))}
    )
    refuse_without_last_primaries(ref, int(news.get("replicas") or 0), last_status.primaries)
    if shards is not None and not olds and status is None:
        refuse_fewer_shards(shards, last_status.layout)


def running_pods(props: Props) -> Sequence[Object]:
    """Return the running server Pods, or the running Sentinel Pods of a standalone set."""
    ref = instance_ref_of(props)
    if has_servers(props):
        return running_servers(kube_client(ref), ref.namespace, ref.instance)
    return list(filter(is_pod_running, SentinelDiscovery(kube_client(ref), ref.namespace, ref.instance).pods()))


def check_issuer_change(props: Props, running: Sequence[Object]) -> None:
    """Reject another issuer for the certificate that running servers or Sentinels use."""
    tls: Props = props.get("tls") or {}
    if tls.get("issuerRef") and tls["secretName"] in map(mounted_certificates, running):
        refuse_issuer_change(instance_ref_of(props), tls["secretName"], tls["issuerRef"])


def check_version_change(olds: Props, props: Props) -> None:
    """Reject a downgrade to a minor version that may be unable to read the existing data."""
    _refuse_downgrade(
        instance_ref_of(props),
        shards=shards_of(props),
        version=str(props.get("version") or ""),
        previous_version=str(olds.get("version") or ""),
        port=int(props.get("port") or CLIENT_PORT),
        credentials=props.get("credentials"),
        persistent=props.get("storage") is not None,
    )


def check_certificate(props: Props, engine: Engine, *, planning: bool = False) -> None:
    """Reject an unusable TLS certificate. With `planning`, the Secret may be missing: the run may still create it.

    A certificate from an issuer is skipped. `IssuedCertificate` checks it once it exists.
    """
    if props.get("tls") and not props["tls"].get("issuerRef"):
        check_certificates(instance_ref_of(props), props["tls"], engine, planning=planning)


#: The first version that enables native sidecar containers by default. The agent runs as one.
MIN_KUBERNETES_VERSION = (1, 29)

_VERSION_PATTERN = re.compile(r"v?(\d+)\.(\d+)")


class KubernetesTooOldError(KubeError):
    """The Kubernetes cluster is older than the oldest supported version."""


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
            f"Kubernetes {_format_version(version)} is not supported",
            cause="the agent runs as a native sidecar container, which requires Kubernetes "
            f"{_format_version(MIN_KUBERNETES_VERSION)} or later",
            where=str(api.target.origin),
            remedy="Upgrade the Kubernetes cluster, or select another context.",
        )


def parse_kubernetes_version(values: Mapping[str, Any]) -> tuple[int, int] | None:
    """Return (major, minor) from a `/version` response, or None if it contains no version."""
    for text in (str(values.get("gitVersion") or ""), f"{values.get('major')}.{values.get('minor')}"):
        if match := _VERSION_PATTERN.match(text):
            return int(match[1]), int(match[2])
    return None


def _format_version(version: tuple[int, int]) -> str:
    return f"{version[0]}.{version[1]}"


def refuse_topology_change(
    ref: InstanceRef, architecture: str, owners: Collection[str], claims: Collection[ObjectRef] = ()
) -> None:
    """Refuse a change between cluster and replication, for a running instance or for its retained PVCs.

    `claims` are the desired PVCs. Changes between `replica` and `failover` are allowed, because both use the same data
    and objects. Raises ChangeRefusedError or KubeError.
    """
    api = kube_client(ref)
    status = read_status(api, ref.namespace, ref.instance)
    if status is not None and not status.destroying:
        config_map = api.find(desired_state_path(ref.namespace, ref.instance))
        before = published_architecture(config_map) if _owner(config_map) in owners else ""
        if _is_incompatible(before, architecture):
            raise ChangeRefusedError(
                f"cannot change {ref.instance} from {before} to {architecture}",
                where="architecture",
                cause=_incompatibility_reason(before),
                remedy=f"Restore `architecture: {before}`. To migrate, create a new instance with `architecture: "
                f"{architecture}`, copy the data, switch the applications over, and then remove {ref.instance}.",
            )
        return
    retained = {
        claim.name: str((item["metadata"].get("labels") or {}).get(COMPONENT_LABEL) or "")
        for claim, item in find_objects(api, ref.namespace, claims).items()
        if status is not None or RETAINED_STATE_ANNOTATION in (item["metadata"].get("annotations") or {})
    }
    incompatible = sorted(name for name, before in retained.items() if _is_incompatible(before, architecture))
    if incompatible:
        before = retained[incompatible[0]]
        raise ChangeRefusedError(
            f"cannot create {ref.instance} as a {architecture} instance on the retained PVCs of a {before} instance",
            where="architecture",
            cause=_incompatibility_reason(before),
            remedy=f"Restore `architecture: {before}`, or rename the new instance. To discard the retained data, run "
            f"`kubectl -n {ref.namespace} delete pvc {' '.join(incompatible)}`.",
        )


def _is_incompatible(before: str, architecture: str) -> bool:
    return bool(before) and (before == CLUSTER) != (architecture == CLUSTER)


def _incompatibility_reason(before: str) -> str:
    if before == CLUSTER:
        return "a cluster's keys are sharded by hash slot, and a replication group has no slots"
    return "a standalone server cannot join a cluster with its data, and clients must be cluster-aware"


def _owner(obj: Object | None) -> str:
    metadata = (obj or {}).get("metadata") or {}
    return str((metadata.get("annotations") or {}).get(OWNER_ANNOTATION) or "")


def _refuse_downgrade(
    ref: InstanceRef,
    *,
    version: str,
    previous_version: str,
    port: int,
    credentials: SecretReference,
    persistent: bool,
    shards: int | None,
) -> None:
    """Raise ChangeRefusedError if `version` is an older minor version than the one that holds the data.

    If the status or `previous_version` indicates a newer version, the servers are queried, because an upgrade that
    has reached only replicas may still be reversible (see `nodes_blocking_downgrade`). If no server is reachable, the
    status decides.

    Args:
        previous_version: The target of the previous update, which may have been killed after upgrading some servers.
        shards: The desired shard count, or None for a replication group.
    """
    desired = minor_version_tuple(version)
    status = read_status(kube_client(ref), ref.namespace, ref.instance)
    if desired is None or status is None or not status.formed or status.destroying:
        return
    known = [v for v in status.server_version.split(", ") if (minor_version_tuple(v) or desired) > desired]
    if not known and (minor_version_tuple(previous_version) or desired) <= desired:
        return
    servers: Collection[VersionedServer] = ()
    with suppress(ValkeyctlError):
        cluster = find_instance(ref, port=port, credentials=credentials)
        servers = cluster.servers(shards) if cluster else ()
    if servers:
        # The volume of a temporary replica is discarded.
        newer = nodes_blocking_downgrade(persistent and not has_temporary_replica(status), servers, desired)
        if not newer:
            return
        known = sorted({node.version for node in newer})
    if not known:
        return
    raise ChangeRefusedError(
        f"cannot downgrade from Valkey {', '.join(known)} to {version}",
        where="version",
        cause="an older minor version cannot read the data of a newer one",
        remedy=f'Set `version: "{minor_version(known[-1])}"`, or create a new instance and copy the data.',
    )


def _refuse_password_change(
    ref: InstanceRef, credentials: SecretReference, status: InstanceStatus | None, servers: Sequence[Object]
) -> None:
    """Refuse to switch a running instance to a Secret that holds a different password, or none.

    Rotation within one Secret is safe: servers reload the mounted password and accept the old one as well for a while.
    A different Secret causes a rollout, in which old and new Pods would accept different passwords.

    The current Secret is taken from `servers`, the running Pods. The status is not reliable for this, because an update
    that failed on this very change may have written the new spec there. Raises ChangeRefusedError or KubeError.
    """
    if credentials is None or status is None or not status.formed or status.destroying:
        return
    api = kube_client(ref)
    old = password_in_use(servers)
    if old is None or old == credentials:
        return
    try:
        desired = read_credentials(api, ref.namespace, credentials, instance=ref.instance)
    except SecretMissingError as error:
        matching_pods = [pod for pod in servers if mounts_password_secret(pod, old["secretName"])]
        name, key = str(credentials["secretName"]), str(credentials.get("key") or "password")
        owner = ref.owner if name == secret_name(ref.instance) else ""
        raise ChangeRefusedError(
            f"cannot switch from Secret '{old['secretName']}', whose password the running servers use",
            where="auth.passwordSecret",
            cause=error.problem,
            remedy="Revert `auth`, or copy the current password first:\n"
            + password_restore_commands(ref.namespace, matching_pods, name, key, owner=owner),
        ) from error
    with suppress(SecretMissingError):  # Without the old Secret, the passwords cannot be compared.
        if read_credentials(api, ref.namespace, old).password != desired.password:
            raise ChangeRefusedError(
                f"cannot switch to Secret '{credentials['secretName']}'",
                where="auth.passwordSecret",
                cause="its password differs from the one that the running servers use",
                remedy=f"Revert `auth`. Or copy the current password from Secret '{old['secretName']}' into the new "
                "Secret, run `pulumi up`, and then change the password there.",
            )
