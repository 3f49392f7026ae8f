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
# Rules about the arguments of one dataset that concern several of them at once.


def problems(args: ReplicationSettings) -> Iterator[Problem]:
    """Everything that is wrong with the arguments together, each with the path of the one to change."""
    yield from rules.common(args)
    last = f"0 to {args.replicas}" if args.replicas else "just 0"
    nobody = f"there is no such member: the ordinals are {last}"
    if args.primary is not None and args.primary > args.replicas:
        yield Problem(("primary",), args.primary, nobody)
    if args.handover is not None:
        if args.primary is not None:
            reason = "primary says where the role is to be; a handover away from there would be undone. Remove one"
            yield Problem(("handover",), args.handover.token, reason)
        elif isinstance(args.handover.to, int) and args.handover.to > args.replicas:
            yield Problem(("handover", "to"), args.handover.to, nobody)
        elif not args.replicas:
            yield Problem(("handover",), args.handover.token, "there is nobody to hand the role over to")
    if (args.min_replicas_to_write or 0) > args.replicas:
        reason = rules.too_few_to_write(args.replicas)
        yield Problem(("minReplicasToWrite",), args.min_replicas_to_write, reason)


# ----------------------------------------------------------------------------------------------------------------------
# The arguments of one dataset, a primary with its replicas: as `replica`, and as `failover` with Sentinels.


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
    """Whether the agents fail over by themselves, with a Lease of Kubernetes as arbiter."""

    enabled: bool = Field(
        default=True, description="Whether the agents fail over automatically. Failover requires at least one replica."
    )
    lease_duration_s: Annotated[int, between(5, 60, "must be 5 to 60 seconds")] = Field(
        default=10,
        description="Seconds for which a primary may accept writes without renewing its Lease, 5 to 60. After the "
        "primary is lost, writes resume after this duration plus about two seconds.",
    )


class Handover(Model):
    """One planned handover of the primary's role."""

    to: Annotated[int | str, PlainValidator(_to)] = Field(
        default="any", description="Ordinal of the new primary, or `any` for any in-sync replica."
    )
    token: Text253 = Field(
        description="Arbitrary string, such as a date. `pulumi up` performs one switchover for each new value."
    )


class DatasetSettings(InstanceSettings):
    """One dataset, whoever fails it over."""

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
    """One dataset whose agents fail over by themselves, as a stack config declares it."""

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
        """How long the primary's Lease is; None where nobody is to fail over.

        Also of a single member, which holds it and needs nobody's consent: so that the first replica changes nothing.
        """
        return self.automatic_failover.lease_duration_s if self.automatic_failover.enabled else None


class FailoverSettings(DatasetSettings):
    """One dataset that Sentinels fail over, as a stack config declares it."""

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
        """Nothing: the Sentinels decide, and no Lease."""
        return None


class ReplicaArgs(ReplicaSettings, Placed):
    """A dataset and where it lives: the arguments of `ValkeyReplica`."""


class FailoverArgs(FailoverSettings, Placed):
    """A dataset with Sentinels and where it lives: the arguments of `ValkeyFailover`."""


ReplicationSettings = ReplicaSettings | FailoverSettings
"""The settings of one dataset, whoever fails it over."""
