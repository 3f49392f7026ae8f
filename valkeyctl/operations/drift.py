"""Read-only, time-bounded observation of an instance for `diff`, refresh and the preflight checks."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import line_of, numbers_of
from valkeyctl.dataplane.model import MAX_REPLICAS, Endpoint, Member, Spec
from valkeyctl.dataplane.pool import PATIENT_TIMEOUT_S, fan_out
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.observe import observe as observe_group
from valkeyctl.dataplane.slots import planned_layout
from valkeyctl.dataplane.view import Condition, Phase, Status, View
from valkeyctl.kube.client import Api, Object
from valkeyctl.kube.desired_state import Members, read_desired_state
from valkeyctl.kube.discovery import Directory, running_pods, shard_of
from valkeyctl.kube.errors import DesiredStateError, SecretMissing
from valkeyctl.kube.labels import secret_name
from valkeyctl.kube.pod_diagnosis import paused_condition
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.replication import (
    ReplicationObservation,
    SentinelSide,
    former_side_of,
    look_at,
)
from valkeyctl.kube.secrets import copying, password_in_use, read_credentials, signs_in_by
from valkeyctl.kube.status import InstanceStatus, read_status, recorded_primary
from valkeyctl.operations.preflight.immutable import ChangeRefused
from valkeyctl.operations.props import Place, place_outputs
from valkeyctl.operations.rollout_plan import Versioned, downgrades
from valkeyctl.operations.session import api_of
from valkeyctl.operations.switchover import FailoverMode, authority_of
from valkeyctl.operations.teardown import recorded_watch
from valkeyctl.operations.topology.base import REPLY_TIMEOUT_S, DriftQuery, Observation, Topology, health_outputs

# ----------------------------------------------------------------------------------------------------------------------
# Comparison with the desired state. An unreachable instance is a result, not an exception.

#: Seconds before the retry in `read_drift`.
RETRY_DELAY_S = 1.0
#: Total seconds that `read_drift_briefly` may take.
BRIEF_TIMEOUT_S = 5.0


def read_drift(topology: Topology, query: DriftQuery, *, was_ready: bool = False) -> Observation:
    """Compare the instance with its desired state. A failed request yields an Unreachable observation.

    `was_ready` is whether the instance was Ready with this desired state when it was last observed. Drift is then
    confirmed by one retry with a longer timeout, so that a briefly overloaded machine does not fail a drift check.
    """
    observation = _compare(topology, query)
    if observation.up_to_date or not was_ready or topology.desired.paused:
        return observation
    time.sleep(RETRY_DELAY_S)
    return _compare(topology, replace(query, timeout_s=PATIENT_TIMEOUT_S))


def read_drift_briefly(topology: Topology, query: DriftQuery) -> Observation:
    """Like `read_drift`, but give up after `BRIEF_TIMEOUT_S` seconds. For results that are only informational."""

    def timed_out(_: None) -> Observation:
        return Observation(up_to_date=False, problem=f"not all members responded within {BRIEF_TIMEOUT_S:g} s")

    results = fan_out(
        (None,), lambda _: _compare(topology, query), max_parallel=1, timeout_s=BRIEF_TIMEOUT_S, late=timed_out
    )
    return results[None]


def _compare(topology: Topology, query: DriftQuery) -> Observation:
    place = topology.desired.place
    try:
        api = api_of(place)
        status = read_status(api, place.namespace, place.instance)
        query = replace(query, formed=query.formed or bool(status and status.formed))
        published = False
        with suppress(DesiredStateError):
            current = read_desired_state(api, place.namespace, place.instance)
            published = current == topology.desired.published(formed=query.formed)
        observation = _compare_paused(topology, api) if topology.desired.paused else topology.compare(status, query)
    except ValkeyctlError as error:
        # All other outputs keep their last known values.
        outputs = health_outputs(Phase.UNREACHABLE, [Condition("Reachable", Status.FALSE, "Unreachable", str(error))])
        return Observation(up_to_date=False, problem=str(error), outputs=outputs)
    return replace(observation, published=published)


def _compare_paused(topology: Topology, api: Api) -> Observation:
    """Observe a paused instance without connecting to any server. A running Pod counts as drift."""
    place = topology.desired.place
    running = running_pods(Directory(api, place.namespace, place.instance, topology.desired.port))
    health = health_outputs(Phase.DEGRADED if running else Phase.PAUSED, [paused_condition(running)])
    # There is no step to list: the Kubernetes provider scales the StatefulSet to zero, and `Preflight` previews that.
    return Observation(up_to_date=not running, outputs={**health, **place_outputs(topology.desired)})


# ----------------------------------------------------------------------------------------------------------------------
# The instance as it currently exists, regardless of the desired state. Used by the steps that precede any write.

SecretReference = Mapping[str, str | None] | None


@dataclass(frozen=True)
class LiveCluster:
    """A spec derived from an instance's existing StatefulSets, with the clients that reach their Pods."""

    api: Api
    directory: Directory
    dialer: Dialer
    spec: Spec

    def look(self) -> View:
        """Observe all existing members as cluster nodes."""
        return observe(self.spec, self.directory(), self.dialer, timeout_s=REPLY_TIMEOUT_S)

    def servers(self, shards: int | None) -> Collection[Versioned]:
        """Return the reachable servers. `shards` is the desired shard count, or None for a replication group.

        Shards that are being removed and have no slots or keys are omitted, because they hold no data.
        """
        if shards is not None:
            nodes = self.look().nodes
            kept = {*range(shards), *(member.shard for member, node in nodes.items() if node.slots or node.keys)}
            return [node for member, node in nodes.items() if member.shard in kept]
        spec = ReplicationSpec(self.spec.instance, self.spec.replicas)
        return observe_group(spec, self.directory(), self.dialer, timeout_s=REPLY_TIMEOUT_S).nodes.values()


def present(place: Place, *, port: int, credentials: SecretReference, patience_s: float = 0.0) -> LiveCluster | None:
    """Return the existing instance, or None if it has no StatefulSet. Raises SecretMissing or another KubeError."""
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, port)
    sizes = sizes_of(place, directory)
    if not sizes:
        return None
    resolved = read_credentials(api, place.namespace, credentials, instance=place.instance)
    dialer = dialer_for(place.transport, api, place.namespace, resolved)
    shards = len(sizes)
    # A StatefulSet may have been scaled by hand beyond the supported number of replicas.
    replicas = min(MAX_REPLICAS, max(0, max(sizes) - 1))
    spec = Spec(place.instance, shards, replicas, planned_layout(shards), formed=True)
    return LiveCluster(api, directory, dialer, spec)


def sizes_of(place: Place, directory: Directory, shards: int | None = None) -> Sequence[int]:
    """Return `spec.replicas` of each shard's StatefulSet, indexed by shard, with 0 for a missing StatefulSet.

    `shards` limits the result to the first shards, which excludes those that only await deletion.
    """
    replicas = {
        shard: int((workload.get("spec") or {}).get("replicas") or 0)
        for workload in directory.workloads()
        if (shard := shard_of(str(workload["metadata"]["name"]), place.instance)) is not None
    }
    return [replicas.get(shard, 0) for shard in range(1 + max(replicas, default=-1))][:shards]


@dataclass(frozen=True)
class LiveGroup:
    """An existing replication group, with the clients that reach it. `spec` has the StatefulSet's current size."""

    api: Api
    place: Place
    status: InstanceStatus | None
    credentials: Credentials
    directory: Directory
    dialer: Dialer
    spec: ReplicationSpec
    side: SentinelSide | None
    by_lease: bool

    @property
    def endpoints(self) -> Mapping[Member, Endpoint]:
        """Return the members' current endpoints. Raises KubeError."""
        return self.directory()

    @property
    def recorded(self) -> int | None:
        """Return the ordinal of the last primary according to the status, if it has one."""
        return recorded_primary(self.status)

    def look(self) -> ReplicationObservation:
        """Observe the servers and any Sentinels. Raises KubeError."""
        return look_at(
            self.spec,
            self.directory,
            self.dialer,
            timeout_s=REPLY_TIMEOUT_S,
            side=self.side,
            by_lease=self.by_lease,
            recorded=self.recorded,
        )

    def authority(self, stack: ExitStack) -> FailoverMode:
        """Return the group's current failover mode. Its connections close with `stack`."""
        return authority_of(
            self.directory,
            self.place,
            self.dialer,
            self.spec.members,
            stack,
            side=self.side,
            by_lease=self.by_lease,
            recorded=self.recorded,
        )


def standing(place: Place, *, port: int, credentials: SecretReference, patience_s: float = 0.0) -> LiveGroup | None:
    """Return the existing replication group, or None if its StatefulSet is missing or scaled to zero.

    Raises SecretMissing, StatusNotBelieved or another KubeError.
    """
    api = api_of(place, patience_s=patience_s)
    directory = Directory(api, place.namespace, place.instance, port)
    # The StatefulSet may have been scaled by hand beyond the supported number of replicas.
    size = min(1 + MAX_REPLICAS, next(iter(sizes_of(place, directory)), 0))
    if size == 0:
        return None
    resolved = read_credentials(api, place.namespace, credentials, instance=place.instance)
    status = read_status(api, place.namespace, place.instance)
    recorded_spec = status.declared if status else None
    members = Members(place.namespace, place.instance, size - 1, port)
    return LiveGroup(
        api=api,
        place=place,
        status=status,
        credentials=resolved,
        directory=directory,
        dialer=dialer_for(place.transport, api, place.namespace, resolved),
        spec=ReplicationSpec(
            place.instance,
            size - 1,
            formed=bool(status and status.formed),
            empty=bool(status and status.empty),
        ),
        side=former_side_of(recorded_watch(status, place), members, api, place.transport, resolved),
        by_lease=bool(recorded_spec and recorded_spec.automatic_failover_s),
    )


# ----------------------------------------------------------------------------------------------------------------------
# Refusals that depend on the running servers.


def refuse_downgrade(
    place: Place,
    *,
    version: str,
    was: str,
    port: int,
    credentials: SecretReference,
    persistent: bool,
    shards: int | None,
) -> None:
    """Raise ChangeRefused if `version` is an older minor version than the one that holds the data.

    If the status or `was` indicates a newer version, the servers are queried, because an upgrade that has reached only
    replicas may still be reversible (see `downgrades`). If no server is reachable, the status decides.

    Args:
        was: The target version of the previous update, which may have been killed after upgrading some servers.
        shards: The desired shard count, or None for a replication group.
    """
    desired = numbers_of(version)
    status = read_status(api_of(place), place.namespace, place.instance)
    if desired is None or status is None or not status.formed or status.destroying:
        return
    known = [v for v in status.server_version.split(", ") if (numbers_of(v) or desired) > desired]
    if not known and (numbers_of(was) or desired) <= desired:
        return
    servers: Collection[Versioned] = ()
    with suppress(ValkeyctlError):
        cluster = present(place, port=port, credentials=credentials)
        servers = cluster.servers(shards) if cluster else ()
    if servers:
        newer = downgrades(persistent, servers, desired)
        if not newer:
            return
        known = sorted({node.version for node in newer})
    if not known:
        return
    raise ChangeRefused(
        f"cannot downgrade from Valkey {', '.join(known)} to {version}",
        where="version",
        cause="an older minor version cannot read the data of a newer one",
        remedy=f'Set `version: "{line_of(known[-1])}"`, or create a new instance and copy the data.',
    )


def refuse_other_password(
    place: Place, credentials: SecretReference, status: InstanceStatus | None, servers: Sequence[Object]
) -> None:
    """Refuse to switch a running instance to a Secret that holds a different password, or none.

    Rotation within one Secret is safe: servers reload the mounted password and accept the old one as well for a while.
    A different Secret causes a rollout, in which old and new Pods could not authenticate to each other.

    The current Secret is taken from `servers`, the running Pods. The status is not reliable for this, because an update
    that failed on this very change may have written the new spec there. Raises ChangeRefused or KubeError.
    """
    if credentials is None or status is None or not status.formed or status.destroying:
        return
    api = api_of(place)
    old = password_in_use(servers)
    # Certificates are checked separately.
    credentials = {"user": None, **credentials, "tls": None}
    if old is None or {**old, "tls": None} == credentials:
        return
    try:
        desired = read_credentials(api, place.namespace, credentials, instance=place.instance)
    except SecretMissing as error:
        matching_pods = [pod for pod in servers if signs_in_by(pod, old["secretName"])]
        name, key = str(credentials["secretName"]), str(credentials.get("key") or "password")
        owner = place.owner if name == secret_name(place.instance) else ""
        raise ChangeRefused(
            f"cannot switch from Secret '{old['secretName']}', whose password the running servers use",
            where="auth.passwordSecret",
            cause=error.problem,
            remedy="Revert `auth`, or copy the current password first:\n"
            + copying(place.namespace, matching_pods, name, key, owner=owner),
        ) from error
    with suppress(SecretMissing):  # Without the old Secret, the passwords cannot be compared.
        if read_credentials(api, place.namespace, {**old, "tls": None}).password != desired.password:
            raise ChangeRefused(
                f"cannot switch to Secret '{credentials['secretName']}'",
                where="auth.passwordSecret",
                cause="its password differs from the one that the running servers use",
                remedy=f"Revert `auth`. Or copy the current password from Secret '{old['secretName']}' into the new "
                "Secret, run `pulumi up`, and then change the password there.",
            )
