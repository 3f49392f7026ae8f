"""The preview of a bootstrap: its origin, its size, and whether it fits. Read-only.

The preview fails only for data that may not be replaced, or whose format is too new, and for a source that cannot be
followed. Any other problem is a warning: the same `pulumi up` may create what is missing, and the Job repeats
every check before it writes the first key.
"""

from contextlib import suppress
from dataclasses import replace

from valkeyctl.backup.dataset import Capacity, Dataset, check_fit, encoding_settings
from valkeyctl.backup.follow.shard import TrackingDeniedError
from valkeyctl.backup.manifest import Creator, NewerBackupError
from valkeyctl.backup.names import LATEST
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.copy import not_empty
from valkeyctl.backup.restore.versions import has_relaxed_check, require_readable
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import key_count, parse_info
from valkeyctl.dataplane.model import pluralize, pod_name
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.pods.volumes import claim_name
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.desired_state import SourceConfig
from valkeyctl.kube.records.follow import FollowReport
from valkeyctl.kube.records.lockout import LockoutState, read_lockout
from valkeyctl.kube.records.status import InstanceStatus, parse_status, read_kubernetes_cluster, read_status
from valkeyctl.kube.retained_state import read_retained_state
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, BootstrapSpec, ClusterInputs
from valkeyctl.operations.inputs.session import REPLY_TIMEOUT_S, kube_client
from valkeyctl.operations.observe.live_instance import find_instance
from valkeyctl.operations.steps.bootstrap.estimate import NotReadableError, estimate
from valkeyctl.operations.steps.bootstrap.follow_preview import cluster_warnings, describe_following
from valkeyctl.operations.steps.bootstrap.plan import discards_data, plan_bootstrap, require_consent

_CHECKED_LATER = "`pulumi up` checks that the data fits before it writes a key"


def preview_bootstrap(desired: AssignmentInputs, log: Engine, *, is_changed: bool) -> None:
    """Log what the next update does about the `bootstrap` key. Raises PermanentError or ChangeRefusedError.

    `is_changed` is whether the key differs from that of the last successful update.
    """
    spec = desired.bootstrap
    status = None
    lockout = LockoutState.UNKNOWN
    if spec is None or desired.paused:
        return
    with suppress(ValkeyctlError):  # Preflight reports an unreachable API server.
        scope = kube_client(desired.ref), desired.namespace, desired.instance
        # One assignment, so that a failure of either read leaves both defaults.
        status, lockout = read_status(*scope) or _retained_status(scope[0], desired), read_lockout(*scope)
    record = plan_bootstrap(desired, status, lockout)
    if record is None or not record.is_active:
        is_fulfilled = record is not None and record.origin == spec.origin and spec.token in ("", record.token)
        if is_changed and spec.follow:
            log.warn(f"`bootstrap` has no effect: the instance admits clients, and no longer copies {spec.origin}")
        elif is_changed and not is_fulfilled:
            reason = f"the token `{spec.token}` has been used" if spec.token else "it runs only once"
            log.warn(
                f"`bootstrap` has no effect, because {reason}. To replace the data with {spec.origin}, set a new "
                "`bootstrap.inPlace.token`."
            )
    elif record.is_following and lockout is LockoutState.DISCARDABLE:
        _preview_loss(desired, status and status.following, log)
    elif record.state is BootstrapState.VERIFIED:
        log.log_planned(f"admit clients to the verified copy of {record.origin}")
    else:
        _preview_existing_keys(desired, spec, record, lockout, log)
        action = f"{'copy' if spec.source else 'restore'} {spec.origin}"
        # The Job keeps the backup that it selected, even if a newer one exists now.
        selected = replace(spec, backup=record.backup) if record.backup and spec.backup == LATEST else spec
        if dataset := _preview_origin(desired, selected, log, action=action, capacity=_capacity(desired)):
            require_readable(dataset, desired.version, is_relaxed=has_relaxed_check(desired.live_settings))
        require_consent(desired, record, lockout)
        if spec.follow:
            log.log_planned(describe_following(spec))
            _preview_loss(desired, status and status.following, log)


def _preview_loss(desired: AssignmentInputs, report: FollowReport | None, log: Engine) -> None:
    if report is not None and report.loss and desired.consent_to(Loss.REPLACED_BY_SOURCE, report.loss).is_given:
        keys = pluralize(report.keys, "key")
        log.log_planned(f"DATA LOSS: replace the copy ({keys}) with the source's data; {report.loss}", warn=True)


def _retained_status(api: Api, desired: AssignmentInputs) -> InstanceStatus | None:
    """Return the status that `Preflight` will create from retained PVCs, or None. Raises KubeError."""
    claims = [claim_name(pod_name(desired.instance, member)) for member in desired.members]
    retained = read_retained_state(api, desired.namespace, claims) if desired.storage.size else {}
    return parse_status({"metadata": {}, "data": retained}) if retained else None


def preview_first_sync(desired: AssignmentInputs, source: SourceConfig, log: Engine) -> None:
    """Log the size of a source that a standby is about to replicate, and whether it fits."""
    # A replica does not evict keys, whatever its policy.
    capacity = replace(_capacity(desired), policy="noeviction")
    spec = BootstrapSpec(origin=str(source.address), source=source)
    _preview_origin(desired, spec, log, action=f"replicate {source.address}", capacity=capacity)


def _preview_existing_keys(
    desired: AssignmentInputs, spec: BootstrapSpec, record: BootstrapRecord, lockout: LockoutState, log: Engine
) -> None:
    if record.state is BootstrapState.STARTED:
        origin = f" from backup {record.backup}" if record.backup else ""
        log.log_planned(f"resume the interrupted bootstrap{origin}")
    keys = _count_keys(desired)
    if discards_data(desired, record, lockout):
        # A count of 0 may also mean that no server responded.
        contents = f"all data ({pluralize(keys, 'key')} now)" if keys else "all data"
        backup = "after a backup of it" if spec.backup_first and record.is_preparing else "WITHOUT a backup of it"
        log.log_planned(
            f"DATA LOSS: discard {contents} {backup}, and lock clients out until the restore is verified", warn=True
        )
    elif keys and lockout is not LockoutState.DISCARDABLE:
        raise not_empty(f"it has {pluralize(keys, 'key')}")


def _count_keys(desired: AssignmentInputs) -> int:
    """Return the number of keys, counting the fullest reachable member of each shard."""
    by_shard: dict[int, int] = {}
    with suppress(ValkeyctlError):
        live = find_instance(desired.ref)
        if live is None:
            return 0
        with ConnectionPool(live.dialer, timeout_s=REPLY_TIMEOUT_S) as pool:
            replies = pool.each(live.discovery(), lambda client: client.execute([("INFO", "keyspace")])[0])
        for member, reply in replies.items():
            if isinstance(reply, bytes):
                by_shard[member.shard] = max(by_shard.get(member.shard, 0), key_count(parse_info(reply)))
    return sum(by_shard.values())


def _preview_origin(
    desired: AssignmentInputs, spec: BootstrapSpec, log: Engine, *, action: str, capacity: Capacity
) -> Dataset | None:
    """Log the action with the size of its origin. Return the origin's dataset, or None if it is unknown."""
    try:
        api = kube_client(desired.ref)
        found = estimate(api, spec, _creator(api, desired, spec))
    except NewerBackupError, TrackingDeniedError:
        raise
    except NotReadableError as error:
        log.log_planned(f"{action} (size unknown: {error.problem.rstrip('.')}); {_CHECKED_LATER}")
        return None
    except ValkeyctlError as error:
        # The cluster may have another network path or identity than the deployer.
        log.log_planned(f"{action}; this will fail if the same happens in the cluster: {error.message}", warn=True)
        return None
    for warning in found.warnings:
        log.warn(warning)
    if found.dataset is not None and found.calls is not None and isinstance(desired, ClusterInputs):
        for warning in cluster_warnings(found.dataset, found.calls, capacity.databases or 1):
            log.warn(warning)
    if found.dataset is None:
        log.log_planned(f"{action} ({found.summary}; size in memory unknown); {_CHECKED_LATER}")
    else:
        verdict, is_problem = _describe_fit(found.dataset, capacity)
        log.log_planned(f"{action} ({found.summary}); {verdict}", warn=is_problem)
    return found.dataset


def _creator(api: Api, desired: AssignmentInputs, spec: BootstrapSpec) -> Creator:
    """Return the identity with which the Job will select the latest backup. Raises KubeError."""
    names = (desired.namespace, desired.instance)
    if spec.backup != LATEST:
        return Creator(*names, desired.owner)
    creator = Creator.from_status(*names, desired.owner, read_status(api, *names))
    # After the loss of a namespace, only the update records the Kubernetes cluster in the status.
    return replace(creator, kubernetes_cluster=read_kubernetes_cluster(api) or creator.kubernetes_cluster)


def _capacity(desired: AssignmentInputs) -> Capacity:
    """Return the limits that the desired settings give the servers. A missing setting has Valkey's default."""
    settings = {**(desired.settings or {}).get("restart", {}), **desired.live_settings}
    is_cluster = isinstance(desired, ClusterInputs)
    databases = settings.get("cluster-databases", 1) if is_cluster else settings.get("databases", 16)
    return Capacity(
        shards=desired.shards,
        maxmemory=int(settings.get("maxmemory", 0)),
        policy=settings.get("maxmemory-policy", "noeviction"),
        databases=int(databases),
        encoding=encoding_settings(settings),
    )


def _describe_fit(dataset: Dataset, capacity: Capacity) -> tuple[str, bool]:
    """Return whether the data fits as a clause, and whether that is a problem."""
    try:
        if warning := check_fit(dataset, capacity):
            return warning, True
    except PermanentError as error:
        return f"this will fail, because {error.message}", True
    if not capacity.maxmemory:
        return "the instance has no `maxmemory` to compare that with", False
    total = format_bytes(capacity.shards * capacity.maxmemory)
    return f"it fits into `maxmemory`, {total} in {pluralize(capacity.shards, 'shard')}", False
