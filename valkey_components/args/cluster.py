"""Spec keys of the `cluster` topology, and their validation."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, ClassVar, Literal

from pydantic import BaseModel, BeforeValidator, Field, PlainValidator

from valkeyctl.dataplane.cluster.slots.layout import SlotSet, coverage_problem
from valkeyctl.dataplane.errors import InvalidSlotsError
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS, Member
from valkeyctl.dataplane.model import Migration as MigrationDefaults

from ..config.versions import is_at_least, version_of
from .access import cluster_problems, port_problems
from .deferred import Plain
from .instance import InstanceSettings, Location, common_problems
from .validation import Model, Problem, between, fail, raise_problems

_MIGRATION_DEFAULTS = MigrationDefaults()
#: The first version with atomic slot migration.
_ATOMIC_MIGRATION_SINCE = (9, 0)


def _slots(value: object) -> dict[int, str]:
    if not isinstance(value, Mapping):
        fail('must be a map from shard to slots, such as {"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}')
    slots: dict[int, str] = {}
    problems: list[Problem] = []
    for key, ranges in value.items():
        text = str(ranges) if isinstance(ranges, int) and not isinstance(ranges, bool) else ranges
        if not re.fullmatch(r"0|[1-9]\d{0,2}", str(key)):
            problems.append(Problem((str(key),), ranges, "the key must be a shard number, starting at 0"))
        elif not isinstance(text, str):
            problems.append(Problem((str(key),), ranges, 'must be a string of slot ranges, such as "0-5460,7000"'))
        else:
            slots[int(key)] = text
            try:
                SlotSet.parse(text)
            except InvalidSlotsError as error:
                reason = ". ".join(part for part in (error.problem, error.remedy) if part)
                problems.append(Problem((str(key),), ranges, reason))
    raise_problems(problems)
    return slots


def _primaries(value: object) -> dict[int, int]:
    if not isinstance(value, Mapping):
        fail('must be a map from shard to the ordinal of its primary, such as {"0": 1}')
    ordinals: dict[int, int] = {}
    problems: list[Problem] = []
    for key, ordinal in value.items():
        if not re.fullmatch(r"0|[1-9]\d{0,2}", str(key)):
            problems.append(Problem((str(key),), ordinal, "the key must be a shard number, starting at 0"))
        elif not isinstance(ordinal, int) or isinstance(ordinal, bool) or ordinal < 0:
            problems.append(Problem((str(key),), ordinal, "must be a Pod ordinal, starting at 0"))
        else:
            ordinals[int(key)] = ordinal
    raise_problems(problems)
    return ordinals


def _takeover(value: object) -> object:
    if value == "never":
        return None
    return fail("must be never, or {afterSeconds: N}") if not isinstance(value, Mapping | BaseModel | None) else value


class Takeover(Model):
    """Policy for a forced failover: promoting the best replicas of a cluster when no election is possible."""

    after_s: Annotated[int, between(10, 86400, "must be 10 to 86400 seconds")] = Field(
        description="Seconds for which the missing members must be unreachable before a takeover, 10 to 86400. "
        "Members that came back empty count as permanently lost and cause no delay.",
        examples=[60],
    )


class Rollout(Model):
    """Settings for the rolling update of a cluster's Pods."""

    max_parallel_shards: Annotated[int, between(1, MAX_SHARDS, f"must be 1 to {MAX_SHARDS}")] | None = Field(
        default=None,
        description=f"Maximum number of shards to update at a time, from 1 to {MAX_SHARDS}. Defaults to a quarter of "
        "`shards`, rounded down, and at least 1. Within a shard, Pods are replaced one by one: first the replicas, "
        "each in sync before the next, and then the primary after a switchover.",
        examples=[2],
    )


class Migration(Model):
    """Settings for the slot migration that follows a change of `shards` or `slots`."""

    max_parallel: Annotated[int, between(1, MAX_SHARDS, f"must be 1 to {MAX_SHARDS}")] = Field(
        default=_MIGRATION_DEFAULTS.max_parallel,
        description="Maximum number of source shards that migrate slots at a time.",
        examples=[4],
    )
    method: Literal["auto", "atomic", "keys"] = Field(
        default=_MIGRATION_DEFAULTS.method,
        description="`atomic` uses atomic slot migration and requires Valkey 9.0. `keys` migrates keys in batches "
        "while clients follow `ASK` redirections. `auto` selects `atomic` if the servers support it.",
    )
    pipeline: Annotated[int, between(1, 10000, "must be 1 to 10000")] = Field(
        default=_MIGRATION_DEFAULTS.pipeline,
        description="Maximum number of keys per batch with the `keys` method, 1 to 10000. Batches of large keys are "
        "smaller.",
        examples=[200],
    )


class ClusterSettings(InstanceSettings):
    """Spec of a Valkey cluster, without the namespace and connection."""

    cluster_mode: ClassVar[bool] = True

    shards: Plain[Annotated[int, between(1, MAX_SHARDS, f"a cluster has 3 to {MAX_SHARDS} shards")]] = Field(
        default=3,
        description=f"Number of shards, 3 to {MAX_SHARDS}. A failover requires a majority of the primaries.",
        examples=[6],
    )
    allow_few_shards: bool = Field(
        default=False, description="Allows 1 or 2 shards, for development. Such a cluster cannot elect a new primary."
    )
    replicas: Plain[Annotated[int, between(0, MAX_REPLICAS, f"a shard has 0 to {MAX_REPLICAS} replicas")]] = Field(
        default=1, description=f"Number of replicas per primary, 0 to {MAX_REPLICAS}.", examples=[2]
    )
    slots: Annotated[Mapping[int, str], PlainValidator(_slots)] | None = Field(
        default=None,
        description='Explicit map from shard to slots, such as `{"0": 0-5460, "1": 5461-10922, "2": 10923-16383}`. '
        "Every slot from 0 to 16383 must appear once. If omitted, slots are balanced evenly with the fewest moves.",
        examples=[{"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}],
    )
    migration: Migration = Field(
        default=Migration(), description="Settings for the slot migration that follows a change of `shards` or `slots`."
    )
    rollout: Rollout = Field(default=Rollout(), description="Settings for rolling updates.")
    primaries: Annotated[Mapping[int, int], PlainValidator(_primaries)] = Field(
        default={},
        description='Map from shard to the ordinal of its primary, such as `{"0": 1}` for the Pod `<instance>-s0-1`. '
        "`pulumi up` switches over to that member after it is in sync. A failover can move the role between runs.",
        examples=[{"0": 1}],
    )
    prefer_ordinal_zero: bool = Field(
        default=False,
        description="Makes `pulumi up` switch over to ordinal 0 in every shard that `primaries` does not list, for "
        "example after an incident. If `scheduling` spreads the primaries, it only breaks ties.",
    )
    automatic_switchover: bool = Field(
        default=True,
        description="Switches primaries over when the loss of one Kubernetes node or zone would leave no majority of "
        "them. The agents do that after a failover, and `pulumi up` at the end of an update. A pinned primary stays.",
    )
    takeover: Annotated[Takeover | None, BeforeValidator(_takeover)] = Field(
        default=None,
        description="Policy for a shard that cannot elect a new primary, because most primaries are lost or because "
        "its replicas were disconnected for too long or have restarted. If omitted or `never`, recovery is manual. "
        "With `{afterSeconds: N}`, the best replicas take over without an election after N seconds. Writes that only "
        "the missing members had are lost, as are writes that they accept if they are only partitioned.",
    )

    def _problems(self) -> Iterator[Problem]:
        """Yield the cross-key problems of a cluster's spec, each with the path of the key to change."""
        yield from common_problems(self, self.replicas)
        if self.shards < 3 and not self.allow_few_shards:
            reason = (
                "a cluster with fewer than 3 shards cannot fail over; set allowFewShards: true to allow it for "
                "development"
            )
            yield Problem(("shards",), self.shards, reason)
        if (
            self.migration.method == "atomic"
            and (version_of(self.server_image) or _ATOMIC_MIGRATION_SINCE) < _ATOMIC_MIGRATION_SINCE
        ):
            reason = "atomic slot migration requires Valkey 9.0 or later; omit the key or use auto"
            yield Problem(("migration", "method"), self.migration.method, reason)
        access, announces_ports = self.networking.access, is_at_least(self.server_image, 9, 0)
        yield from cluster_problems(access, tls=self.tls is not None, announces_ports=announces_ports)
        yield from port_problems(access, self.exposed_services)
        yield from _slots_problems(self)
        yield from _primaries_problems(self)

    @property
    def exposed_services(self) -> list[str]:
        """The Services for outside clients, by their names without the instance prefix: one for each member."""
        members = (Member(shard, ordinal) for shard in range(self.shards) for ordinal in range(self.replicas + 1))
        return [str(member) for member in members] if self.networking.access.is_external else []

    @property
    def primary_ordinals(self) -> dict[int, int]:
        """Map from shard to the ordinal that must be its primary, from `primaries` and `prefer_ordinal_zero`."""
        everywhere = self.prefer_ordinal_zero and not self.scheduling.primary_axes
        preferred = dict.fromkeys(range(self.shards), 0) if everywhere else {}
        return dict(sorted({**preferred, **self.primaries}.items()))


class ClusterArgs(ClusterSettings, Location):
    """Arguments of `ValkeyCluster`: the spec of a cluster, its namespace and the connection."""


def _slots_problems(args: ClusterSettings) -> Iterator[Problem]:
    if args.slots is None:
        return
    for shard in sorted(set(args.slots) - set(range(args.shards))):
        reason = f"no such shard; the {args.shards} shards are numbered 0 to {args.shards - 1}"
        yield Problem(("slots", str(shard)), args.slots[shard], reason)
    missing = [str(shard) for shard in range(args.shards) if shard not in args.slots]
    if missing:
        where = f"shard {missing[0]}" if len(missing) == 1 else f"shards {', '.join(missing)}"
        yield Problem(("slots",), dict(args.slots), f"has no entry for {where}")
    elif len(args.slots) == args.shards:
        problem = coverage_problem(tuple(SlotSet.parse(args.slots[shard]) for shard in range(args.shards)))
        if problem:
            yield Problem(
                ("slots",), dict(args.slots), f"must assign every slot from 0 to 16383 exactly once: {problem}"
            )


def _primaries_problems(args: ClusterSettings) -> Iterator[Problem]:
    for shard, ordinal in sorted(args.primaries.items()):
        if shard >= args.shards:
            reason = f"no such shard; the {args.shards} shards are numbered 0 to {args.shards - 1}"
            yield Problem(("primaries", str(shard)), ordinal, reason)
        elif ordinal > args.replicas:
            ordinals = f"0 to {args.replicas}" if args.replicas else "0"
            yield Problem(("primaries", str(shard)), ordinal, f"no such member; the ordinal must be {ordinals}")
