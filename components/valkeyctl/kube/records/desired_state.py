"""The desired state of an instance of any topology, and the ConfigMap `<instance>-declared` that stores it.

Only `pulumi up` writes the ConfigMap, while holding the reconcile Lease and before changing Valkey. If `pulumi up` is
killed, the agents therefore continue toward the same goal. The status ConfigMap has a copy for `valkeyctl status`.

To add a spec key that agents use, add a field to the args model, pass it in the component, and add a field with a
default here. Serialization, validation of types, the dynamic resource's inputs and its diff follow from that field.

The record contains no secrets, and no consent that applies to a single run (`allowDataLoss`). The functions that use
the API raise KubeError if a request fails, and those that write are idempotent.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from functools import cached_property
from typing import Any, cast

from valkeyctl.dataplane.cluster.slots.layout import Layout, parse_layout
from valkeyctl.dataplane.errors import InvalidSlotsError
from valkeyctl.dataplane.model import (
    CLIENT_PORT,
    MAX_REPLICAS,
    MAX_SHARDS,
    Address,
    ClusterSpec,
    ExternalAddress,
    Member,
    pod_name,
)
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT, Parameters
from valkeyctl.dataplane.view import CONFIGURATION_WARNING, Condition, Status
from valkeyctl.kube.api.errors import ApiConflictError, ApiNotFoundError, DesiredStateError
from valkeyctl.kube.api.objects import AddedMetadata, Object, owner_of, path_of
from valkeyctl.kube.labels import (
    CLUSTER,
    FAILOVER,
    OWNER_ANNOTATION,
    REPLICA,
    desired_state_name,
    instance_labels,
    pod_host,
)
from valkeyctl.kube.records.serialization import JSON_KEY, decode, encode
lazy from valkeyctl.kube.api.client import Api

#: A reference to credentials in a Secret: `{"user", "secretName", "key"}`, and "tls" with the name of the certificate
#: Secret if TLS is enabled.
SecretReference = Mapping[str, str | None]
#: Field metadata: the provider computes the value, so it is not an input of the dynamic resource.
COMPUTED: Mapping[str, bool] = {"computed": True}
#: The fewest primaries of which a majority remains after the loss of one.
_MIN_VOTERS = 3
#: The ordinal of a shard's extra copy during a rollout.
EXTRA_ORDINAL = 2


@dataclass(frozen=True, kw_only=True)
class ConnectionSecretSpec:
    """A Secret with everything that an application needs to connect as `user`.

    The record names Secrets only, so it may appear in Pulumi's state and in a ConfigMap.

    Attributes:
        namespaces: The namespaces that get a copy, in addition to the instance's.
        password_secret: The Secret with the user's passwords, or None if the user has none.
        password_keys: The keys in `password_secret`. The first one that has a password applies.
        certificate: True if the Secret has a generated client certificate.
    """

    name: str
    user: str
    namespaces: tuple[str, ...] = ()
    password_secret: str | None = None
    password_keys: tuple[str, ...] = ()
    certificate: bool | None = None

    def locations(self, namespace: str) -> tuple[str, ...]:
        """Return all namespaces that have the Secret, starting with the instance's `namespace`."""
        return tuple(dict.fromkeys((namespace, *self.namespaces)))


@dataclass(frozen=True, kw_only=True)
class SentinelConfig:
    """The configuration of the Sentinels that monitor a replication group.

    Attributes:
        name: The master name under which they monitor the group.
        set_name: Their StatefulSet in `namespace`.
        hosts: One `<host>:<port>` per Sentinel, as the members connect to it.
        down_after_ms: See `Parameters`, also for `failover_timeout_ms` and `parallel_syncs`.
        ids: Their fixed Sentinel IDs, by ordinal.
        credentials: The credentials for authenticating to the Sentinels.
        monitor_as: The credentials with which they authenticate to the servers. None means the instance's.
        any_quorum: A quorum below a majority is intentional.
        own: The Sentinels belong to this instance.
    """

    name: str
    set_name: str = field(metadata={JSON_KEY: "set"})
    namespace: str = ""
    hosts: tuple[str, ...] = ()
    replicas: int
    quorum: int
    down_after_ms: int = Parameters.down_after_ms
    failover_timeout_ms: int = Parameters.failover_timeout_ms
    parallel_syncs: int = Parameters.parallel_syncs
    port: int = SENTINEL_PORT
    ids: Mapping[int, str] = field(default_factory=dict[int, str])
    credentials: SecretReference | None = None
    monitor_as: SecretReference | None = None
    any_quorum: bool = False
    own: bool = True

    def __post_init__(self) -> None:
        if not self.set_name:
            raise ValueError("the name of the StatefulSet must not be empty")
        if not all(host.rpartition(":")[2].isdecimal() for host in self.hosts):
            raise ValueError("each host must have the form <host>:<port>")

    @property
    def parameters(self) -> Parameters:
        """The monitoring parameters."""
        return Parameters(self.down_after_ms, self.failover_timeout_ms, self.parallel_syncs)

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The Sentinels' addresses, ordered by ordinal. The brackets of an IPv6 host are removed."""
        parts = (host.rpartition(":") for host in self.hosts)
        return tuple(Address(host.strip("[]"), int(port)) for host, _, port in parts)

    def is_same_set(self, other: SentinelConfig | None) -> bool:
        """Return whether `other` refers to the same Sentinels and the same master name."""
        return other is not None and self.identity == other.identity

    @property
    def identity(self) -> tuple[object, ...]:
        """The values that identify the set and the master name. They do not change when the set is scaled."""
        return self.name, self.set_name, self.namespace


@dataclass(frozen=True, kw_only=True)
class ClusterSection:
    """The part of the desired state that only a cluster has.

    Attributes:
        layout: The planned slots of each shard, such as `{"s0": "0-5460"}`.
        slots: The layout that the user wrote, by shard number, or None if `layout` was computed.
        node_timeout_ms: The servers' `cluster-node-timeout`. See `ClusterSpec`.
        takeover_after_s: The delay of a takeover without an election, or None to disable takeovers. See `ClusterSpec`.
        primary_ordinals: The ordinal of the pinned primary, by shard.
        spread_primaries: The axes, "zone" or "node", across which `pulumi up` spreads the primaries of the other
            shards evenly. The first one has priority.
        automatic_switchover: Whether primaries move when the loss of one node or zone would cost their majority.
    """

    layout: Mapping[str, str] = field(metadata=COMPUTED)
    slots: Mapping[str, str] | None = None
    node_timeout_ms: int | None = None
    takeover_after_s: float | None = None
    primary_ordinals: Mapping[int, int] = field(default_factory=dict[int, int])
    spread_primaries: tuple[str, ...] = ()
    automatic_switchover: bool = False

    def __post_init__(self) -> None:
        _require_positive("node_timeout_ms", self.node_timeout_ms)
        _require_positive("takeover_after_s", self.takeover_after_s)


@dataclass(frozen=True, kw_only=True)
class SourceConfig:
    """A server outside the instance that a replication group replicates. It names Secrets only.

    Attributes:
        password: `{"secretName", "key"}` of the password, or None if the source needs none.
        ca: `{"secretName", "key"}` of the CA bundle, or None for the system's CAs.
        certificate_secret: The Secret with a client certificate, if the source requires one.
        server_name: The name in the source's certificate, if it differs from `host`.
        standby: Whether the instance is the source's standby, rather than a copy that waits for a cutover.
    """

    host: str
    port: int = CLIENT_PORT
    username: str | None = None
    password: SecretReference | None = None
    tls: bool = False
    ca: SecretReference | None = None
    certificate_secret: str | None = None
    server_name: str | None = None
    standby: bool = False

    @property
    def key(self) -> str:
        """The path of the source in the instance's spec."""
        return "standby.source" if self.standby else "bootstrap.source"

    @property
    def address(self) -> Address:
        """The source's host and port."""
        return Address(self.host, self.port)

    @property
    def secret_names(self) -> list[str]:
        """The names of the Secrets that a connection needs, in order."""
        names = {self.certificate_secret, *((item or {}).get("secretName") for item in (self.password, self.ca))}
        return sorted(filter(None, names))


@dataclass(frozen=True, kw_only=True)
class ReplicationSection:
    """The part of the desired state that only a replication group (`replica` or `failover`) has.

    Attributes:
        primary_ordinal: The ordinal of the desired primary, or None to keep the current one.
        automatic_failover_s: The duration of the primary Lease, or None without Lease failover.
        min_replicas_to_write: The servers' `min-replicas-to-write`.
        sentinel: The Sentinels, or None without Sentinel failover.
        source: The server that the group replicates instead of having a primary, or None.
        zone_hints: Whether the `-ro` Service prefers the client's zone, for which its endpoints need hints.
    """

    primary_ordinal: int | None = None
    automatic_failover_s: int | None = None
    min_replicas_to_write: int = 0
    sentinel: SentinelConfig | None = None
    source: SourceConfig | None = None
    zone_hints: bool = False

    def __post_init__(self) -> None:
        _require_positive("automatic_failover_s", self.automatic_failover_s)

    @property
    def monitored_by(self) -> SentinelConfig | None:
        """The Sentinels that must monitor the group now. They would fail over a group that replicates a source."""
        return self.sentinel if self.source is None else None


@dataclass(frozen=True, kw_only=True)
class CommonState:
    """The part of the desired state that every topology has.

    Attributes:
        owner: The owner annotation of the instance's objects.
        architecture: `cluster`, `replica` or `failover`.
        shards: The number of shards. A replication group is one shard.
        replicas: The number of replicas per primary.
        cluster_domain: The last labels of the members' host names, or None if the names end in `.svc`.
        credentials: The credentials for authenticating to the servers.
        connection_secrets: The Secrets for applications, whose credentials the agents keep current.
        added_metadata: The labels and annotations for the objects that the agents recreate.
        persistent: The members keep their data on volumes, so all volumes being empty is data loss.
        heal: Agents may restore the desired state by themselves. If false, only `pulumi up` does.
        paused: No member should run. Agents do not heal, even while the last Pods are still stopping.
        warnings: The settings that are honored although they are unsafe, as a map from condition reason to message.
        formed: The instance has been Ready before.
        has_temporary_replica: The members with ordinal 1 exist only for the duration of a rollout.
        has_extra_copy: The same for `EXTRA_ORDINAL`.
        release: The last release whose rollout completed, or "" if unknown. A feature that needs the agents of release
            X must stay off while `is_newer(X, release)`.
        external: The addresses of the Services for outside clients, by the Service's name without the instance prefix,
            such as `s0-1` or `rw`. A member that has an entry announces it. None without external access.
    """

    owner: str = ""
    instance: str = ""
    architecture: str = CLUSTER
    shards: int = 1
    replicas: int
    port: int = CLIENT_PORT
    cluster_domain: str | None = None
    credentials: SecretReference | None = None
    connection_secrets: tuple[ConnectionSecretSpec, ...] = ()
    added_metadata: AddedMetadata | None = None
    persistent: bool = False
    heal: bool = True
    paused: bool = False
    warnings: Mapping[str, str] = field(default_factory=dict[str, str])
    formed: bool = field(default=False, metadata=COMPUTED)
    has_temporary_replica: bool = field(default=False, metadata=COMPUTED)
    has_extra_copy: bool = field(default=False, metadata=COMPUTED)
    release: str = field(default="", metadata=COMPUTED)
    external: Mapping[str, ExternalAddress] | None = field(default=None, metadata=COMPUTED)

    def __post_init__(self) -> None:
        if not 1 <= self.shards <= MAX_SHARDS:
            raise ValueError(f"shards must be 1 to {MAX_SHARDS}, got {self.shards}")
        if not 0 <= self.replicas <= MAX_REPLICAS:
            raise ValueError(f"replicas must be 0 to {MAX_REPLICAS}, got {self.replicas}")

    def published(self, *, formed: bool = False) -> DesiredState:
        """Return the state for the agents, with the given `formed`.

        Of the fields of a subclass, it has only the section of the topology. The others must never be stored.
        """
        return _copy_as(DesiredState, self, formed=formed)

    @property
    def may_heal(self) -> bool:
        """Whether agents may correct deviations from this state."""
        return self.heal and not self.paused

    @property
    def is_redundant(self) -> bool:
        """Whether the spec has enough members to survive the loss of any one."""
        return self.replicas > 0 and (self.architecture != CLUSTER or self.shards >= _MIN_VOTERS)

    @property
    def conditions(self) -> tuple[Condition, ...]:
        """The condition ConfigurationWarning, with the first of `warnings` as its reason, or () if there are none."""
        if not self.warnings:
            return ()
        return (Condition(CONFIGURATION_WARNING, Status.TRUE, min(self.warnings), "; ".join(self.warnings.values())),)

    @cached_property
    def members(self) -> tuple[Member, ...]:
        """The desired members, ordered by shard and ordinal."""
        return tuple(Member(shard, ordinal) for shard in range(self.shards) for ordinal in range(self.replicas + 1))

    @property
    def temporary_members(self) -> tuple[Member, ...]:
        """The temporary replicas among `members`."""
        if self.has_temporary_replica:
            return tuple(member for member in self.members if member.ordinal)
        return self.extra_members

    @property
    def extra_members(self) -> tuple[Member, ...]:
        """The extra copies among `temporary_members`. Only a failover promotes them."""
        return tuple(member for member in self.members if self.has_extra_copy and member.ordinal == EXTRA_ORDINAL)

    @property
    def external_members(self) -> Mapping[Member, ExternalAddress]:
        """The external addresses of the members that have one."""
        external = self.external or {}
        return {member: external[str(member)] for member in self.members if str(member) in external}

    @property
    def announced(self) -> Mapping[Member, Address]:
        """The addresses by which a replication group and its Sentinels know a member, if not by its DNS name."""
        return {member: Address(address.host, address.port) for member, address in self.external_members.items()}


@dataclass(frozen=True, kw_only=True)
class DesiredCluster(CommonState):
    """The desired state of a cluster."""

    cluster: ClusterSection = field(default_factory=lambda: ClusterSection(layout={}), metadata=COMPUTED)

    @property
    def protects_majority(self) -> bool:
        """Whether the primaries move when the loss of one node or zone would cost their majority."""
        return self.cluster.automatic_switchover and self.is_redundant

    @property
    def layout(self) -> Layout:
        """The planned slots of each shard, which the inputs have only after `check`. Raises InvalidSlotsError."""
        return layout_of(self.cluster.layout)

    @cached_property
    def spec(self) -> ClusterSpec:
        """The input of the cluster planner, without consent to data loss. Raises InvalidSlotsError."""
        return ClusterSpec(
            instance=self.instance,
            shards=self.shards,
            replicas=self.replicas,
            layout=self.layout,
            explicit=bool(self.cluster.slots),
            formed=self.formed,
            node_timeout_ms=self.cluster.node_timeout_ms,
            persistent=self.persistent,
            takeover_after_s=self.cluster.takeover_after_s,
            external=self.external_members,
        )


@dataclass(frozen=True, kw_only=True)
class DesiredGroup(CommonState):
    """The desired state of a replication group."""

    replication: ReplicationSection = field(default_factory=ReplicationSection, metadata=COMPUTED)

    def members_in(self, namespace: str, instance: str) -> GroupMembers:
        """Return the members' addresses. The caller names the instance, because the status is untrusted."""
        return GroupMembers(namespace, instance, self.replicas, self.port, self.cluster_domain, self.announced)


@dataclass(frozen=True, kw_only=True)
class DesiredState(CommonState):
    """The stored form of the desired state, for code that serves all topologies.

    `pulumi up` sets only the section of the instance's topology. Code for one topology takes `as_cluster` or
    `as_group`. Code that may also meet another topology, as in a refused change of `architecture` or in the untrusted
    status, reads the other properties, which never raise.
    """

    cluster: ClusterSection | None = field(default=None, metadata=COMPUTED)
    replication: ReplicationSection | None = field(default=None, metadata=COMPUTED)

    def __post_init__(self) -> None:
        super().__post_init__()
        primary = None if self.replication is None else self.replication.primary_ordinal
        if primary is not None and not 0 <= primary <= self.replicas:
            raise ValueError(f"the primary {Member(0, primary)} is not a member")

    @cached_property
    def as_cluster(self) -> DesiredCluster:
        """This state as a cluster's. Raises DesiredStateError if it has no section `cluster`."""
        if self.cluster is None:
            raise _wrong_topology(self, "a cluster")
        return _copy_as(DesiredCluster, self)

    @cached_property
    def as_group(self) -> DesiredGroup:
        """This state as a replication group's. Raises DesiredStateError if it has no section `replication`."""
        if self.replication is None:
            raise _wrong_topology(self, "a replication group")
        return _copy_as(DesiredGroup, self)

    def with_source(self, source: SourceConfig) -> DesiredState:
        """Return a copy of a replication group's state that replicates `source`."""
        return replace(self, replication=self.replication and replace(self.replication, source=source))

    @property
    def sentinel_config(self) -> SentinelConfig | None:
        """The Sentinels, or None if the instance does not use Sentinel failover."""
        return None if self.replication is None else self.replication.sentinel

    @property
    def source(self) -> SourceConfig | None:
        """The server that the instance replicates, or None. A cluster never replicates one."""
        return None if self.replication is None else self.replication.source

    @property
    def automatic_failover_s(self) -> int | None:
        """The duration of the primary Lease, or None if the instance does not use Lease failover."""
        return None if self.replication is None else self.replication.automatic_failover_s

    @property
    def min_replicas_to_write(self) -> int:
        """The `minReplicasToWrite` of a replication group, or 0 for a cluster."""
        return 0 if self.replication is None else self.replication.min_replicas_to_write


def _wrong_topology(state: DesiredState, expected: str) -> DesiredStateError:
    return DesiredStateError(
        f"the desired state of {state.instance} does not describe {expected}",
        cause=f"it has no section for that topology, and its architecture is `{state.architecture}`",
        remedy="Run `pulumi up` to rewrite it.",
    )


def _copy_as[StateT: CommonState](kind: type[StateT], state: CommonState, **changes: object) -> StateT:
    """Copy the fields of `kind` from `state`. One that is missing or None there gets its default."""
    values = {field.name: getattr(state, field.name, None) for field in fields(kind)} | changes
    present: dict[str, Any] = {name: value for name, value in values.items() if value is not None}
    return kind(**present)


@dataclass(frozen=True)
class GroupMembers:
    """The members of a replication group, identified by their addresses in `external`, or else by their DNS names."""

    namespace: str
    instance: str
    replicas: int
    port: int
    cluster_domain: str | None
    external: Mapping[Member, Address] = field(default_factory=dict[Member, Address], hash=False)

    @property
    def addresses(self) -> Mapping[Member, Address]:
        """The address that each member announces."""
        members = [Member(0, ordinal) for ordinal in range(self.replicas + 1)]
        names = {member: pod_name(self.instance, member) for member in members}
        return {
            member: self.external.get(member)
            or Address(pod_host(self.instance, self.namespace, name, self.cluster_domain), self.port)
            for member, name in names.items()
        }


def layout_of(named: Mapping[str, str]) -> Layout:
    """Parse a layout of the form `{"0": "0-5460"}` or `{"s0": "0-5460"}`. Raises InvalidSlotsError."""
    try:
        numbered = {int(str(shard).removeprefix("s")): str(slots) for shard, slots in named.items()}
    except ValueError as error:
        raise InvalidSlotsError(
            f"the keys of a layout must be shard numbers, got {', '.join(map(str, named))}"
        ) from error
    return parse_layout(numbered)


def _require_positive(name: str, value: float | None) -> None:
    if value is not None and value <= 0:
        raise ValueError(f"{name} must be positive, got {value}")


KEY = "declared.json"


def render_desired_state(state: CommonState) -> str:
    """Serialize the desired state as the content of `declared.json`. Equal states produce identical text."""
    return json.dumps(encode(state.published(formed=state.formed)), indent=1, sort_keys=True)


def parse_desired_state(config_map: Object, instance: str) -> DesiredState | None:
    """Parse a desired-state ConfigMap, ignoring unknown keys. Returns None if it is empty.

    The owner annotation takes precedence over the document, because `Preflight` updates it when a stack is renamed.
    Raises DesiredStateError if the document is invalid. That of the next release is valid (ADR 31).
    """
    text = (config_map.get("data") or {}).get(KEY)
    if not text:
        return None
    document = _document(config_map)
    if document is None:
        raise _invalid(instance, f"{KEY} is not a JSON object")
    owner = owner_of(config_map)
    try:
        state = decode(DesiredState, {**document, "instance": instance, "owner": owner or document.get("owner")})
        _check_sections(state)
    except InvalidSlotsError as error:
        raise _invalid(instance, error.problem) from error
    except ValueError as error:
        raise _invalid(instance, str(error)) from error
    return state


def _check_sections(state: DesiredState) -> None:
    """Raise ValueError or InvalidSlotsError unless the state has a valid section for its architecture, and no other."""
    if state.architecture == CLUSTER:
        is_cluster = state.cluster is not None and state.replication is None
        valid = is_cluster and len(state.as_cluster.layout) == state.shards
    else:
        is_group = state.architecture in (REPLICA, FAILOVER) and state.shards == 1
        valid = is_group and state.replication is not None and state.cluster is None
    if not valid:
        raise ValueError(f"the sections do not match architecture={state.architecture}, shards={state.shards}")


def published_architecture(config_map: Object | None) -> str:
    """Return the architecture in a desired-state ConfigMap of any format, or "" if it is missing or not JSON."""
    document = _document(config_map)
    return "" if document is None else str(document.get("architecture", CLUSTER))


def published_formed(config_map: Object | None) -> bool:
    """Return whether a desired-state ConfigMap of any format records that the instance has been Ready."""
    return bool((_document(config_map) or {}).get("formed"))


def published_paused(config_map: Object | None) -> bool:
    """Return whether a desired-state ConfigMap of any format marks the instance as paused."""
    return bool((_document(config_map) or {}).get("paused"))


def published_release(config_map: Object | None) -> str:
    """Return the release in a desired-state ConfigMap of any format, or "" if it has none."""
    return str((_document(config_map) or {}).get("release") or "")


def _document(config_map: Object | None) -> Mapping[str, Any] | None:
    try:
        document = json.loads(((config_map or {}).get("data") or {})[KEY])
    except KeyError, ValueError, RecursionError:
        return None
    return cast("Mapping[str, Any]", document) if isinstance(document, dict) else None


def _invalid(instance: str, cause: str) -> DesiredStateError:
    return DesiredStateError(
        f"ConfigMap {desired_state_name(instance)} is invalid", cause=cause, remedy="Run `pulumi up` to rewrite it."
    )


def desired_state_path(namespace: str, instance: str) -> str:
    """Return the API path of the desired-state ConfigMap."""
    return _path(namespace, desired_state_name(instance))


def read_desired_state(api: Api, namespace: str, instance: str) -> DesiredState | None:
    """Read the desired state. Returns None if the ConfigMap is missing or empty. Raises DesiredStateError."""
    config_map = api.find(desired_state_path(namespace, instance))
    return None if config_map is None else parse_desired_state(config_map, instance)


def write_desired_state(api: Api, namespace: str, state: CommonState) -> None:
    """Write the desired state. The caller must hold the reconcile Lease."""
    labels = instance_labels(state.instance, state.architecture)
    data = {KEY: render_desired_state(state)}
    upsert_config_map(api, namespace, desired_state_name(state.instance), state.owner, labels=labels, data=data)


def ensure_desired_state(api: Api, namespace: str, instance: str, owner: str, *, architecture: str = CLUSTER) -> None:
    """Create the ConfigMap if it does not exist. It starts empty, which means no desired state yet."""
    labels = instance_labels(instance, architecture)
    upsert_config_map(api, namespace, desired_state_name(instance), owner, labels=labels, data={})


def delete_desired_state(api: Api, namespace: str, instance: str, owner: str) -> None:
    """Delete the ConfigMap, so that agents do not heal an instance during teardown. No-op if it has another owner."""
    path = desired_state_path(namespace, instance)
    config_map = api.find(path)
    if config_map is not None and owner_of(config_map) in ("", owner):
        api.delete(path, uid=str(config_map["metadata"]["uid"]))


def upsert_config_map(
    api: Api,
    namespace: str,
    name: str,
    owner: str,
    *,
    labels: Mapping[str, str],
    data: Mapping[str, str | None],
    initial: Mapping[str, str] | None = None,
) -> None:
    """Merge `data`, in which None removes a key, into a ConfigMap. Create a missing one from `initial` and `data`."""
    metadata: Object = {"labels": dict(labels), "annotations": {OWNER_ANNOTATION: owner}}
    patch: Object = {"metadata": metadata, **({"data": dict(data)} if data else {})}
    try:
        api.merge(_path(namespace, name), patch)
    except ApiNotFoundError:
        config_map: Object = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {**metadata, "name": name, "namespace": namespace},
            "data": {**(initial or {}), **{key: value for key, value in data.items() if value is not None}},
        }
        try:
            api.create(_path(namespace), config_map)
        except ApiConflictError:
            api.merge(_path(namespace, name), patch)


def _path(namespace: str, name: str | None = None) -> str:
    return path_of("v1", "configmaps", namespace, name)
