"""Spec keys of the `replica` and `failover` topologies, and their validation."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Annotated, Any

from pydantic import Field, PlainValidator

from valkeyctl.dataplane.model import MAX_REPLICAS, Member
from valkeyctl.dataplane.sentinel.model import sentinel

from ..names import sentinel_name_problem
from .access import group_problems, port_problems
from .deferred import Plain, UnresolvedError
from .instance import DEFAULT_REPLICAS, ONE_REPLICA_RISK, InstanceRollout, InstanceSettings, Location
from .instance_rules import common_problems, ordinal_problems, too_few_replicas_reason
from .networking.tls import shared_ca_problems
from .scheduling import scheduling_problems, sentinel_scheduling
from .sentinel import Sentinel, SentinelReference, quorum_problems
from .users import hello_channel_problems
from .validation import ON_OR_OFF, Model, Ordinal, Problem, ShortString, between, fail, map_or


def _common_problems(args: ReplicationSettings) -> Iterator[Problem]:
    """Yield the cross-key problems of a replication group's spec, each with the path of the key to change."""
    yield from common_problems(args, args.replicas)
    own_sentinels = isinstance(args, FailoverSettings) and args.sentinel.reference is None
    yield from group_problems(args.networking.access, tls=args.tls is not None, own_sentinels=own_sentinels)
    if isinstance(args, FailoverSettings) and not own_sentinels and args.tls:
        yield from shared_ca_problems(args.tls)
    yield from port_problems(args.networking.access, args.exposed_services)
    yield from ordinal_problems(("primary",), args.primary or 0, args.replicas)
    if args.switchover is not None:
        if args.primary is not None:
            reason = (
                "switchover and primary are mutually exclusive, because primary would undo the switchover; remove one"
            )
            yield Problem(("switchover",), args.switchover.token, reason)
        elif isinstance(args.switchover.to, int) and args.switchover.to > args.replicas:
            yield from ordinal_problems(("switchover", "to"), args.switchover.to, args.replicas)
        elif not args.replicas:
            yield Problem(("switchover",), args.switchover.token, "a switchover requires at least one replica")
    if (args.min_replicas_to_write or 0) > args.replicas:
        reason = too_few_replicas_reason(args.replicas)
        yield Problem(("minReplicasToWrite",), args.min_replicas_to_write, reason)
    if args.follows_source:
        role = "a standby" if args.is_standby else "an instance with bootstrap.source.follow"
        reason = f"requires a primary, which {role} lacks; set it once the instance accepts writes"
        values = {
            "paused": args.paused,
            "primary": args.primary,
            "switchover": args.switchover and args.switchover.token,
        }
        yield from (Problem((key,), value, reason) for key, value in values.items() if value)


def _switchover_target(value: Any) -> int | str:
    is_valid = value == "any" or (type(value) is int and value >= 0)
    return value if is_valid else fail("must be a Pod ordinal, starting at 0, or any")


_SWITCHOVER = map_or({}, "must be {to: any, token: …}, with a Pod ordinal or any, and a new token for each switchover")
_AUTOMATIC = map_or(ON_OR_OFF, "must be true, false, or {leaseDurationSeconds: N}")


class AutomaticFailover(Model):
    """Settings for Lease failover, in which the agents elect the primary through a Kubernetes Lease."""

    enabled: bool = Field(
        default=True, description="Whether the agents fail over automatically. Failover requires at least one replica."
    )
    lease_duration_s: Annotated[int, between(5, 60, "must be 5 to 60 seconds")] = Field(
        default=10,
        description="Seconds for which a primary may accept writes without renewing its Lease, 5 to 60. After the "
        "primary is lost, writes resume after this duration plus about two seconds.",
        examples=[15],
    )


class Switchover(Model):
    """A request for one switchover, that is, a planned change of the primary."""

    to: Annotated[int | str, PlainValidator(_switchover_target)] = Field(
        default="any", description="Ordinal of the new primary, or `any` for any in-sync replica.", examples=[1]
    )
    token: ShortString = Field(
        description="Arbitrary string, such as a date. `pulumi up` performs one switchover for each new value.",
        examples=["2026-11-30"],
    )


class ReplicationGroupSettings(InstanceSettings):
    """Spec keys of a replication group, shared by the `replica` and `failover` topologies."""

    rollout: InstanceRollout = Field(default=InstanceRollout(), description="Settings for rolling updates.")
    primary: Ordinal | None = Field(
        default=None,
        description="Ordinal of the desired primary. `pulumi up` switches over to that member after it is in sync. A "
        "failover can move the role between runs.",
        examples=[1],
    )
    switchover: Annotated[Switchover | None, _SWITCHOVER] = Field(
        default=None,
        description="Requests one switchover for each new `token`. Mutually exclusive with `primary`.",
        examples=[{"to": "any", "token": "2026-11-30"}],
    )
    min_replicas_to_write: Annotated[int, between(0, MAX_REPLICAS, f"must be 0 to {MAX_REPLICAS}")] | None = Field(
        default=None,
        description="Number of connected replicas that the primary requires to accept writes. Defaults to 0. With "
        "1, a primary rejects writes while all of its replicas are lost or in a full sync.",
        examples=[1],
    )
    min_replicas_max_lag_s: Annotated[int, between(1, 3600, "must be 1 to 3600 seconds")] | None = Field(
        default=None,
        description="Maximum seconds since a replica's last acknowledgment for it to count as connected. Defaults to "
        "10, or with `automaticFailover` to at most half the Lease duration.",
        examples=[5],
    )

    @property
    def exposed_services(self) -> list[str]:
        """The Services for outside clients, by their names without the instance prefix."""
        return ["rw", "ro"] if self.networking.access.is_external else []


class ReplicaSettings(ReplicationGroupSettings):
    """Spec of the `replica` topology, a replication group without Sentinels."""

    replicas: Plain[Annotated[int, between(0, MAX_REPLICAS, f"must be 0 to {MAX_REPLICAS}")]] = Field(
        default=DEFAULT_REPLICAS,
        description=f"Number of replicas in addition to the primary, 0 to {MAX_REPLICAS}. {ONE_REPLICA_RISK}",
        examples=[1],
    )
    automatic_failover: Annotated[AutomaticFailover, _AUTOMATIC] = Field(
        default=AutomaticFailover(),
        description="Automatic failover through a Kubernetes Lease. The Lease holder is the primary, and stops "
        "accepting writes before the Lease expires. With `false`, the next `pulumi up` promotes the best replica.",
        examples=[{"leaseDurationSeconds": 15}],
    )

    def _problems(self) -> Iterator[Problem]:
        yield from super()._problems()
        yield from _common_problems(self)

    @property
    def lease_duration_s(self) -> int | None:
        """The duration of the primary Lease in seconds, or None if automatic failover is disabled.

        A single server also holds the Lease, although it does not depend on it, so that adding the first replica does
        not change its Pod template.
        """
        return self.automatic_failover.lease_duration_s if self.automatic_failover.enabled else None


class FailoverSettings(ReplicationGroupSettings):
    """Spec of the `failover` topology, a replication group with Sentinel failover."""

    replicas: Plain[Annotated[int, between(0, MAX_REPLICAS, f"must be 0 to {MAX_REPLICAS}")]] = Field(
        default=DEFAULT_REPLICAS,
        description=f"Number of replicas in addition to the primary, 0 to {MAX_REPLICAS}. Failover requires at least "
        f"one. {ONE_REPLICA_RISK}",
        examples=[1],
    )
    sentinel: Sentinel = Field(
        default=Sentinel(),
        description="Sentinels that monitor the instance.",
        examples=[{"replicas": 5, "downAfterMilliseconds": 2000}],
    )

    def _problems(self) -> Iterator[Problem]:
        """Also yield conflicts in the Sentinels' `scheduling`, and the users that could forge their messages."""
        yield from super()._problems()
        yield from _common_problems(self)
        for problem in scheduling_problems(sentinel_scheduling(self.sentinel.scheduling, self.scheduling)):
            reason = f"{problem.reason}. Sentinels inherit the keys of the instance's scheduling that they do not set"
            yield Problem(("sentinel", "scheduling", *problem.path), problem.value, reason)
        yield from hello_channel_problems(self.users, self.config)

    @property
    def exposed_services(self) -> list[str]:
        """The Services for outside clients. Outside Sentinel clients add one for each server and each Sentinel."""
        members = [Member(0, ordinal) for ordinal in range(self.replicas + 1)]
        pods = [*members, *map(sentinel, range(self.sentinel.replicas))] if self.networking.access.sentinels else []
        return [*super().exposed_services, *map(str, pods)]

    @property
    def lease_duration_s(self) -> None:
        """Always None, because Sentinel failover uses no primary Lease."""
        return None


class ReplicaArgs(ReplicaSettings, Location):
    """Arguments of `ValkeyReplica`: the spec of a replication group, its namespace and the connection."""


class FailoverArgs(FailoverSettings, Location):
    """Arguments of `ValkeyFailover`: the spec of a replication group with Sentinels, its namespace and connection."""


ReplicationSettings = ReplicaSettings | FailoverSettings
"""The spec of a replication group of either topology."""


def sentinel_problems(instances: Mapping[str, InstanceSettings]) -> Iterator[Problem]:
    """Yield the problems with the Sentinels of a stack's instances.

    An instance with its own Sentinels needs a short enough name. A reference to an instance of this stack must be
    consistent with that instance. A name outside the stack may belong to another program, and is not checked here.
    """
    for name, instance in instances.items():
        if not isinstance(instance, FailoverSettings):
            continue
        reference = instance.sentinel.reference
        if reference is None:
            if problem := sentinel_name_problem(name):
                yield Problem((name,), name, problem)
            continue
        owner = instances.get(reference.name)
        path = (name, "sentinel", "reference")
        if owner is not None and (not isinstance(owner, FailoverSettings) or owner.sentinel.reference is not None):
            reason = "refers to an instance of this stack that has no Sentinels of its own"
            yield Problem((*path, "name"), reference.name, reason)
        elif owner is not None and owner.paused and not instance.paused:
            reason = f"{reference.name} is paused, which stops its Sentinels; pause both instances or neither"
            yield Problem((*path, "name"), reference.name, reason)
        elif owner is not None and (owner.tls is None) != (instance.tls is None):
            tls_state = "do not use TLS" if owner.tls is None else "use TLS"
            yield Problem(
                (name, "networking", "tls"),
                instance.tls,
                f"the Sentinels of {reference.name} {tls_state}; set networking.tls on both instances or on neither",
            )
        elif owner is not None and _is_generated(owner) != _is_generated(instance):
            reason = f"needs the CA of the Sentinels of {reference.name}; set generate on both instances or on neither"
            yield Problem((name, "networking", "tls", "certificate"), None, reason)
        elif owner is not None and owner.networking.cluster_domain != instance.networking.cluster_domain:
            reason = f"must be the same as for {reference.name}, whose Sentinels monitor this instance"
            yield Problem((name, "networking", "clusterDomain"), instance.networking.cluster_domain, reason)
        elif isinstance(owner, FailoverSettings) and _replicas_differ(reference, owner.sentinel.replicas):
            reason = f"{reference.name} has {owner.sentinel.replicas} Sentinels; omit the key to use that number"
            yield Problem((*path, "replicas"), reference.replicas, reason)
        else:
            yield from quorum_problems(_with_resolved_reference(instance, instances).sentinel, name, "sentinel")


def _is_generated(instance: InstanceSettings) -> bool:
    return instance.tls is not None and instance.tls.certificate.generate is not None


def referenced_sentinel_owner(instance: InstanceSettings) -> str:
    """Return the owner of the Sentinels that `instance` references, or "" if it has none or that is an Output."""
    reference = instance.sentinel.reference if isinstance(instance, FailoverSettings) else None
    with suppress(UnresolvedError):
        return reference.name if reference is not None else ""
    return ""


def resolve_references[InstanceT: InstanceSettings](instances: Mapping[str, InstanceT]) -> dict[str, InstanceT]:
    """Return the instances with `sentinel.reference.replicas` filled in for references within the stack."""
    return {name: _with_resolved_reference(instance, instances) for name, instance in instances.items()}


def _with_resolved_reference[InstanceT: InstanceSettings](
    instance: InstanceT, instances: Mapping[str, InstanceSettings]
) -> InstanceT:
    if not isinstance(instance, FailoverSettings) or instance.sentinel.reference is None:
        return instance
    reference = instance.sentinel.reference
    owner = instances.get(reference.name)
    if not isinstance(owner, FailoverSettings):
        return instance
    resolved = reference.model_copy(update={"replicas": owner.sentinel.replicas})
    return instance.model_copy(update={"sentinel": instance.sentinel.model_copy(update={"reference": resolved})})


def _replicas_differ(reference: SentinelReference, replicas: int) -> bool:
    return "replicas" in reference.model_fields_set and reference.replicas != replicas
