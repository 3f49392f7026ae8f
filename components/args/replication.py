"""Spec keys of the `replica` and `failover` topologies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Annotated, Self

from pydantic import BaseModel, BeforeValidator, Field, PlainValidator, model_validator

from valkeyctl.dataplane.model import MAX_REPLICAS

from . import rules
from .instance import InstanceSettings, Placed, Text253, between
from .sentinel import Sentinel
from .validation import Model, Problem, fail, refuse

# ----------------------------------------------------------------------------------------------------------------------
# Rules that involve several keys.


def problems(args: ReplicationSettings) -> Iterator[Problem]:
    """Yield the cross-key problems of a replication group's spec, each with the path of the key to change."""
    yield from rules.common(args)
    ordinals = f"0 to {args.replicas}" if args.replicas else "just 0"
    no_such_member = f"there is no such member: the ordinals are {ordinals}"
    if args.primary is not None and args.primary > args.replicas:
        yield Problem(("primary",), args.primary, no_such_member)
    if args.handover is not None:
        if args.primary is not None:
            reason = "primary says where the role is to be; a handover away from there would be undone. Remove one"
            yield Problem(("handover",), args.handover.token, reason)
        elif isinstance(args.handover.to, int) and args.handover.to > args.replicas:
            yield Problem(("handover", "to"), args.handover.to, no_such_member)
        elif not args.replicas:
            yield Problem(("handover",), args.handover.token, "there is nobody to hand the role over to")
    if (args.min_replicas_to_write or 0) > args.replicas:
        reason = rules.too_few_to_write(args.replicas)
        yield Problem(("minReplicasToWrite",), args.min_replicas_to_write, reason)


# ----------------------------------------------------------------------------------------------------------------------
# Field validators and models.


def _ordinal(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        fail("a member is named by its ordinal, counted from 0")
    return value


def _to(value: object) -> int | str:
    if value == "any":
        return "any"
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        fail("must be the ordinal of a member, counted from 0, or any")
    return value


def _automatic(value: object) -> object:
    if isinstance(value, bool):
        return {"enabled": value}
    return (
        value if isinstance(value, Mapping | BaseModel) else fail("must be true, false, or {leaseDurationSeconds: N}")
    )


def _handover(value: object) -> object:
    if isinstance(value, Mapping | BaseModel | None):
        return value
    return fail("must be {to: any, token: …}, with an ordinal or any, and a new text for each handover")


Ordinal = Annotated[int, PlainValidator(_ordinal)]


class AutomaticFailover(Model):
    """Settings for Lease failover, in which the agents elect the primary through a Kubernetes Lease."""

    enabled: bool = Field(
        default=True, description="Whether the agents fail over automatically. Failover requires at least one replica."
    )
    lease_duration_s: Annotated[int, between(5, 60, "must be 5 to 60 seconds")] = Field(
        default=10,
        description="Seconds for which a primary may accept writes without renewing its Lease, 5 to 60. After the "
        "primary is lost, writes resume after this duration plus about two seconds.",
    )


class Handover(Model):
    """A request for one switchover, that is, a planned change of the primary."""

    to: Annotated[int | str, PlainValidator(_to)] = Field(
        default="any", description="Ordinal of the new primary, or `any` for any in-sync replica."
    )
    token: Text253 = Field(
        description="Arbitrary string, such as a date. `pulumi up` performs one switchover for each new value."
    )


class DatasetSettings(InstanceSettings):
    """Spec keys of a replication group, shared by the `replica` and `failover` topologies."""

    primary: Ordinal | None = Field(
        default=None,
        description="Ordinal of the desired primary. `pulumi up` switches over to that member after it is in sync. A "
        "failover can move the role between runs.",
    )
    handover: Annotated[Handover | None, BeforeValidator(_handover)] = Field(
        default=None, description="Requests one switchover for each new `token`. Mutually exclusive with `primary`."
    )
    min_replicas_to_write: Annotated[int, between(0, MAX_REPLICAS, f"must be 0 to {MAX_REPLICAS}")] | None = Field(
        default=None,
        description="Number of connected replicas that the primary requires to accept writes. Defaults to 1 with "
        "`automaticFailover` and two or more replicas, and to 0 otherwise.",
    )
    min_replicas_max_lag_s: Annotated[int, between(1, 3600, "must be 1 to 3600 seconds")] | None = Field(
        default=None,
        description="Maximum seconds since a replica's last acknowledgment for it to count as connected. Defaults to "
        "10, or with `automaticFailover` to at most half the Lease duration.",
    )


class ReplicaSettings(DatasetSettings):
    """Spec of the `replica` topology, a replication group without Sentinels."""

    replicas: Annotated[int, between(0, MAX_REPLICAS, f"there are 0 to {MAX_REPLICAS} replicas")] = Field(
        default=1, description=f"Number of replicas in addition to the primary, 0 to {MAX_REPLICAS}."
    )
    automatic_failover: Annotated[AutomaticFailover, BeforeValidator(_automatic)] = Field(
        default=AutomaticFailover(),
        description="Automatic failover through a Kubernetes Lease. The Lease holder is the primary, and stops "
        "accepting writes before the Lease expires. With `false`, the next `pulumi up` promotes the best replica.",
    )

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        refuse(problems(self))
        return self

    @property
    def lease_duration_s(self) -> int | None:
        """The duration of the primary Lease in seconds, or None if automatic failover is disabled.

        A single server also holds the Lease, although it does not depend on it, so that adding the first replica does
        not change its Pod template.
        """
        return self.automatic_failover.lease_duration_s if self.automatic_failover.enabled else None


class FailoverSettings(DatasetSettings):
    """Spec of the `failover` topology, a replication group with Sentinel failover."""

    replicas: Annotated[int, between(0, MAX_REPLICAS, f"there are 0 to {MAX_REPLICAS} replicas")] = Field(
        default=2,
        description=f"Number of replicas in addition to the primary, 0 to {MAX_REPLICAS}. Failover requires at least "
        "one.",
    )
    sentinel: Sentinel = Field(default=Sentinel(), description="Sentinels that monitor the instance.")

    @model_validator(mode="after")
    def _consistent(self) -> Self:
        refuse(problems(self))
        return self

    @property
    def lease_duration_s(self) -> None:
        """Always None, because Sentinel failover uses no primary Lease."""
        return None


class ReplicaArgs(ReplicaSettings, Placed):
    """Arguments of `ValkeyReplica`: the spec of a replication group, its namespace and the connection."""


class FailoverArgs(FailoverSettings, Placed):
    """Arguments of `ValkeyFailover`: the spec of a replication group with Sentinels, its namespace and connection."""


ReplicationSettings = ReplicaSettings | FailoverSettings
"""The spec of a replication group of either topology."""
