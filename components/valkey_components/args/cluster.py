"""Spec keys of the `cluster` topology, and their validation."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, ClassVar, Literal

from pydantic import Field, PlainValidator

from valkeyctl.dataplane.cluster.slots.layout import SlotSet, coverage_problem
from valkeyctl.dataplane.errors import InvalidSlotsError
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS, MIN_SHARDS, Member
from valkeyctl.dataplane.model import Migration as MigrationDefaults

from ..config.versions import is_at_least, version_of
from .access import cluster_problems, port_problems
from .deferred import Plain
from .instance import DEFAULT_REPLICAS, ONE_REPLICA_RISK, InstanceRollout, InstanceSettings, Location
from .instance_rules import common_problems, ordinal_problems
from .validation import Model, Ordinal, Problem, between, fail, map_or

_MIGRATION_DEFAULTS = MigrationDefaults()
#: The first version with atomic slot migration.
_ATOMIC_MIGRATION_SINCE = (9, 0)


def _shard(key: object) -> int:
    is_number = re.fullmatch(r"0|[1-9]\d{0,2}", str(key))
    return int(str(key)) if is_number else fail("the key must be a shard number, starting at 0")


def _slot_ranges(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int):
        fail('must be a string of slot ranges, such as "0-5460,7000"')
    try:
        SlotSet.parse(str(value))
    except InvalidSlotsError as error:
        fail(". ".join(part for part in (error.problem, error.remedy) if part))
    return str(value)


_Shard = Annotated[int, PlainValidator(_shard)]


class Takeover(Model):
    """Policy for a forced failover: promoting the best replicas of a cluster when no election is possible."""

    after_s: Annotated[int, between(10, 86400, "must be 10 to 86400 seconds")] = Field(
        description="Seconds for which the missing members must be unreachable before a takeover, 10 to 86400. "
        "Members that came back empty count as permanently lost and cause no delay.",
        examples=[60],
    )


class Rollout(InstanceRollout):
    """Settings for the rolling update of a cluster's Pods."""

    max_parallel_shards: Annotated[int, between(1, MAX_SHARDS, f"must be 1 to {MAX_SHARDS}")] | None = Field(
        default=None,
        description=f"Maximum number of shards to update at a time, from 1 to {MAX_SHARDS}. Defaults to all shards if "
        "they have an extra copy, and otherwise to a quarter of `shards`, rounded down. That is at least 1, or at "
        "least 3 with two or more `replicas`. Within a shard, Pods are replaced one by one: first the replicas, "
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
        default=DEFAULT_REPLICAS,
        description=f"Number of replicas per primary, 0 to {MAX_REPLICAS}. {ONE_REPLICA_RISK}",
        examples=[1],
    )
    slots: Mapping[_Shard, Annotated[str, PlainValidator(_slot_ranges)]] | None = Field(
        default=None,
        description='Explicit map from shard to slots, such as `{"0": 0-5460, "1": 5461-10922, "2": 10923-16383}`. '
        "Every slot from 0 to 16383 must appear once. If omitted, slots are balanced evenly with the fewest moves.",
        examples=[{"0": "0-5460", "1": "5461-10922", "2": "10923-16383"}],
    )
    migration: Migration = Field(
        default=Migration(), description="Settings for the slot migration that follows a change of `shards` or `slots`."
    )
    rollout: Rollout = Field(default=Rollout(), description="Settings for rolling updates.")
    primaries: Mapping[_Shard, Ordinal] = Field(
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
    takeover: Annotated[Takeover | None, map_or({"never": None}, "must be never, or {afterSeconds: N}")] = Field(
        default=None,
        description="Policy for a shard that cannot elect a new primary, because most primaries are lost or because "
        "its replicas were disconnected for too long or have restarted. If omitted or `never`, recovery is manual. "
        "With `{afterSeconds: N}`, the best replicas take over without an election after N seconds. Writes that only "
        "the missing members had are lost, as are writes that they accept if they are only partitioned.",
    )

    def _problems(self) -> Iterator[Problem]:
        """Yield the cross-key problems of a cluster's spec, each with the path of the key to change."""
        yield from super()._problems()
        yield from common_problems(self, self.replicas)
        if self.shards < MIN_SHARDS and not self.allow_few_shards:
            reason = (
                f"a cluster with fewer than {MIN_SHARDS} shards cannot fail over; set allowFewShards: true to allow it "
                "for development"
            )
            yield Problem(("shards",), self.shards, reason)
        if (
            self.migration.method == "atomic"
            and (version_of(self.server_image) or _ATOMIC_MIGRATION_SINCE) < _ATOMIC_MIGRATION_SINCE
        ):
            reason = "atomic slot migration requires Valkey 9.0 or later; omit the key or use auto"
            yield Problem(("migration", "method"), self.migration.method, reason)
        access = self.networking.access
        announces_ports = is_at_least(self.server_image, 9, 0)
        yield from cluster_problems(access, tls=self.tls is not None, announces_ports=announces_ports)
        yield from port_problems(access, self.exposed_services)
        yield from _layout_problems(self)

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


def _layout_problems(args: ClusterSettings) -> Iterator[Problem]:
    """Yield the conflicts of `slots` and `primaries` with the numbers of shards and replicas."""
    no_such_shard = f"no such shard; the {args.shards} shards are numbered 0 to {args.shards - 1}"
    for key, by_shard in (("slots", args.slots or {}), ("primaries", args.primaries)):
        unknown = (shard for shard in by_shard if shard >= args.shards)
        yield from (Problem((key, str(shard)), by_shard[shard], no_such_shard) for shard in unknown)
    for shard, ordinal in args.primaries.items():
        yield from ordinal_problems(("primaries", str(shard)), ordinal, args.replicas)
    if args.slots is None:
        return
    if missing := [str(shard) for shard in range(args.shards) if shard not in args.slots]:
        where = f"shard {missing[0]}" if len(missing) == 1 else f"shards {', '.join(missing)}"
        yield Problem(("slots",), args.slots, f"has no entry for {where}")
    elif len(args.slots) == args.shards:
        layout = tuple(SlotSet.parse(args.slots[shard]) for shard in range(args.shards))
        if problem := coverage_problem(layout):
            yield Problem(("slots",), args.slots, f"must assign every slot from 0 to 16383 exactly once: {problem}")
