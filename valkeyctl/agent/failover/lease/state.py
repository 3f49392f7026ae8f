"""Inputs and actions of the Lease failover rules: timing, peer status and the choice of a candidate."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from typing import Any, TypeAlias, cast

from valkeyctl.agent.monitor import is_numbered
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.replication import parse
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import Outcome, ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.view import ReplicaLink, Unreachable, Why
from valkeyctl.kube.primary_lease import HolderIdentity, PrimaryLease

# ----------------------------------------------------------------------------------------------------------------------
# How the Lease's duration is shared out: who may do what for how long.

KILL_S = 0.5
"""So long before a Lease can be another's the loop in start.sh ends a server that still may take writes."""
SOFT_S = 1.0
"""So long before that the agent itself has its server take no more writes, and keep its data."""
WAIT_S = 0.5
"""So much longer than the holder's duration the others wait: clocks run at slightly different speeds."""
ENOUGH_S = 0.75
"""Less than this before the soft end nobody is promoted any more."""

RETRY_S = 0.5
"""Between two tries of a request to the API server that failed."""


@dataclass(frozen=True)
class Timing:
    """All in seconds; counted from before the request that renewed the Lease.

    At `soft_s` the agent stops writes, at `hard_s` the server is killed. `renew_s` is between two renewals, `promise_s`
    how long a promise not to take the Lease holds.
    """

    duration_s: int = 10

    @property
    def renew_s(self) -> float:
        return self.duration_s / 5

    @property
    def soft_s(self) -> float:
        return self.hard_s - SOFT_S

    @property
    def hard_s(self) -> float:
        return self.duration_s - KILL_S

    @property
    def promise_s(self) -> float:
        return float(self.duration_s)


# ----------------------------------------------------------------------------------------------------------------------
# What the arbiters of two members tell each other, and how that travels as JSON.

FACTS = frozenset(
    {
        "aof_enabled",
        "async_loading",
        "cluster_enabled",
        "loading",
        "master_failover_state",
        "master_host",
        "master_last_io_seconds_ago",
        "master_link_down_since_seconds",
        "master_link_status",
        "master_port",
        "master_repl_offset",
        "master_replid",
        "master_replid2",
        "master_sync_in_progress",
        "min_slaves_good_slaves",
        "redis_version",
        "repl_backlog_active",
        "role",
        "run_id",
        "second_repl_offset",
        "slave_repl_offset",
        "uptime_in_seconds",
        "valkey_version",
    }
)
"""The fields of INFO by which servers are compared (`dataplane.replication.parse.server_view`), but for lists."""

PING_S = 10
"""Every how many seconds a primary says something that has nothing to say (`repl-ping-replica-period`)."""


@dataclass(frozen=True)
class LeasePeerStatus:
    """One member's word of itself.

    `info` are the fields of its server's INFO that tell its role and its data, empty while it doesn't serve; `phase` is
    how that server is, `held` that none runs and none may start. `kept` tells that its data is of this life: it has
    been the primary, or followed one, since its server started.

    `writable_s` is for how long its server may take writes from now on, 0 where it may not. `in_touch` says that it
    has heard of the API server lately, so that it could take the Lease. `disk_works` says that its server, as far as
    that knows, doesn't refuse writes because of its disk.

    `logged_at` is when the log was last written to that its server loaded, in seconds of the epoch by the clock of the
    member's machine; 0 where it loaded none, or its data is of this life.
    `full_log` says that this log has all that its server ever acknowledged.

    `stream` and `due` are how far replicas must have come that kept up with its server when that led last
    (`agent.failover.candidates`); "" and 0 where that isn't known.

    A question with `asks` asks for a promise not to take over for so many seconds; `promises_s` answers that, with 0
    for a refusal. `holder` is whom the teller knows to hold the Lease.
    """

    member: Member
    token: str
    phase: str = ""
    held: bool = False
    kept: bool = False
    info: Mapping[str, str] | None = None
    writable_s: float = 0.0
    in_touch: bool = False
    disk_works: bool = False
    logged_at: float = 0.0
    full_log: bool = False
    stream: str = ""
    due: int = 0
    holder: str = ""
    asks: float = 0.0
    promises_s: float = 0.0

    @property
    def seat(self) -> HolderIdentity:
        """Whose word it is."""
        return HolderIdentity(self.member, self.token)

    @cached_property
    def facts(self) -> Mapping[str, str]:
        """The fields of INFO, none while the server doesn't serve."""
        return self.info or {}

    @property
    def is_primary(self) -> bool:
        """Whether its server calls itself a primary."""
        return self.facts.get("role") == "master"

    @property
    def is_settled_replica(self) -> bool:
        """Whether its server is a replica, and no handover is under way that could make it a primary again."""
        state = self.facts.get("master_failover_state", "no-failover")
        return self.facts.get("role") == "slave" and state == "no-failover"

    @property
    def hears_primary(self) -> bool:
        """Whether its server is a replica that has had something from above in this very moment, or the one before."""
        heard_s = self.facts.get("master_last_io_seconds_ago", "-1")
        return self.facts.get("master_link_status") == "up" and heard_s in ("0", "1")

    @property
    def is_cut_off(self) -> bool:
        """Whether its server is a replica that has had nothing from above for longer than a primary is ever silent."""
        facts = self.facts
        heard = facts.get("master_link_status") == "up" and int(facts.get("master_last_io_seconds_ago", "0")) <= PING_S
        return self.is_settled_replica and not heard and facts.get("master_sync_in_progress") == "0"

    def encode(self) -> bytes:
        """The word as JSON."""
        told = {**asdict(self), "member": self.member.ordinal}
        return json.dumps(told, sort_keys=True, separators=(",", ":")).encode()


def decode(text: bytes) -> LeasePeerStatus:
    """Read a word; keys that this version doesn't know are passed over. Raises ValueError for anything else."""
    told: object = json.loads(text)
    if not isinstance(told, dict):
        raise ValueError("not a JSON object")  # noqa: TRY004  (nonsense from outside is a value)
    known = cast("dict[str, Any]", told)
    info = known.get("info")
    try:
        return LeasePeerStatus(
            member=Member(0, int(known["member"])),
            token=str(known["token"]),
            phase=str(known.get("phase", "")),
            held=known.get("held") is True,
            kept=known.get("kept") is True,
            info=None if info is None else {str(name): str(value) for name, value in info.items()},
            writable_s=float(known.get("writable_s", 0.0)),
            in_touch=known.get("in_touch") is True,
            disk_works=known.get("disk_works") is True,
            logged_at=float(known.get("logged_at", 0.0)),
            full_log=known.get("full_log") is True,
            stream=str(known.get("stream", "")),
            due=int(known.get("due", 0)),
            holder=str(known.get("holder", "")),
            asks=float(known.get("asks", 0.0)),
            promises_s=float(known.get("promises_s", 0.0)),
        )
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"not the word of an arbiter: {error}") from error


def facts_of(info: Mapping[str, str]) -> Mapping[str, str]:
    """Of all that a server tells, what is told on."""
    return {
        name: value
        for name, value in info.items()
        if name in FACTS or is_numbered(name, "db") or is_numbered(name, "slave")
    }


# ----------------------------------------------------------------------------------------------------------------------
# Who is to be the primary: the rules of the data plane, asked with what the members' agents tell (ADR 0013, 0015).

EndpointOf = Callable[[Member], Endpoint]
"""Under which name and address servers know a member."""


@dataclass(frozen=True)
class Choice:
    """`heir` is who is to be the primary, None while that can't be told; then `why` says what for, to people."""

    heir: Member | None
    why: str = ""


def choose(spec: ReplicationSpec, words: Mapping[Member, LeasePeerStatus], endpoint_of: EndpointOf) -> Choice:
    """Who of these members is to be the primary.

    To be asked only by who knows that nobody else can take writes: whoever isn't among `words` is not waited for where
    somebody has data of this life, which is all that can be had. `spec.last_primary` is the last holder.
    """
    view = ReplicationView(
        spec.instance, {member: _outcome(words.get(member), endpoint_of(member)) for member in spec.everybody}
    )
    outcomes = {member: _cut_loose(view, one) for member, one in view.outcomes.items()}
    view = ReplicationView(spec.instance, outcomes, due={word.stream: word.due for word in words.values()})
    found = decide_primary(ReplicationState(replace(spec, patience_s=0.0, decided_elsewhere=False), view))
    if found.problem is not None:
        return Choice(None, found.problem.reason)
    if found.waits:
        return Choice(None, "; ".join(f"{member}: {what}" for member, what in found.waits))
    heir = found.primary or found.heir
    return Choice(heir.member) if heir is not None else Choice(None, "nobody answers")


def view_of(word: LeasePeerStatus, endpoint: Endpoint) -> ServerView | None:
    """The server in the terms of the data plane; None where it doesn't serve, or tells something else."""
    text = "\n".join(f"{name}:{value}" for name, value in word.facts.items())
    try:
        view = parse.server_view(endpoint, text.encode(), [b"", b""])
    except (parse.StillLoading, ValueError, LookupError):
        return None
    if word.kept and view.link is not None:
        # It was the primary in this life, or followed one: its data isn't of unknown age, though INFO can't tell that.
        view = replace(view, link=replace(view.link, was_up=True))
    return view


def _outcome(word: LeasePeerStatus | None, endpoint: Endpoint) -> Outcome:
    if word is None:
        return Unreachable(endpoint, Why.NO_ANSWER, "its agent doesn't answer", for_s=1.0)
    why = Why.LOADING if word.phase == "loading" else Why.CONNECT_FAILED
    return view_of(word, endpoint) or Unreachable(endpoint, why, f"its server is {word.phase}", for_s=1.0)


def _cut_loose(view: ReplicationView, one: Outcome) -> Outcome:
    """A link to somebody who doesn't answer is none: whoever that is, he takes no writes any more."""
    if not isinstance(one, ServerView) or one.link is None or view.member_at(one.upstream) in view.nodes:
        return one
    return replace(one, link=ReplicaLink(up=False, syncing=one.link.syncing, was_up=one.link.was_up), cut_off_s=0)


def address_of(word: LeasePeerStatus) -> Address | None:
    """Whom a replica's server is told to follow; None for a primary."""
    facts = word.facts
    if facts.get("role") != "slave":
        return None
    return Address(facts.get("master_host", ""), int(facts.get("master_port", "0") or 0))


# ----------------------------------------------------------------------------------------------------------------------
# All that an arbiter goes by when it decides, and all that it can do.


@dataclass(frozen=True)
class Seen:
    """The Lease as it was read last; this very version of it was seen first at `since`."""

    lease: PrimaryLease
    since: float

    @property
    def take_s(self) -> float:
        """How long it has to be seen unchanged by who takes it: by its holder's duration, which may be another than the
        own one while Pods are replaced.
        """
        return self.lease.duration_s + WAIT_S


@dataclass(frozen=True)
class LeaseState:
    """All times are of `boot_time`, in seconds.

    `own` is this member's own word, from a look at its server that isn't old. `until` is the end of the time in which
    that may take writes, None where it may not. `renewed_at` is when the last renewal that went well was sent, and
    `tried_at` when the last request to the API server was. `busy` says that such a request is under way.

    `handed_since` is when the Lease was first seen to name this seat while its former holder may still take writes.
    `in_touch_since` is since when the API server has answered.

    Until `doubtful_until` somebody may take writes by a Lease that the API server has forgotten.

    `anew` is what is to be written in the place of a Lease that somebody has deleted; None where it wasn't.

    `abreast_at` is when the own server was last seen to have all that is written: as the primary, or linked to it.
    `above_heard_at` is when it last had anything from its primary, or was one itself.

    `least_replicas` is how many replicas the own server has to be in touch with to take writes, as a primary, and
    `acked_at` when each of them last told it how far it is.

    `words` are those of the other members that were asked just now; None where nobody was asked yet. `in_sync` are the
    replicas that the own server had in sync when it was last seen to be the primary.

    `candidates` are all that may take over from this seat while it holds the Lease.

    `stands_still`: it is declared that agents don't fail over (any more); this one is there until its Pod is replaced.

    `leave` says that the own server is about to be stopped and the role is to be handed over; `rests`, that it is about
    to stop without that, and takes no more writes. `not_again_before` keeps a handover that failed from being tried
    again at once. `relieved_at` is when the own server last handed its role over while it refused writes because of its
    disk.
    """

    now: float
    me: HolderIdentity
    timing: Timing
    endpoint_of: EndpointOf
    spec: ReplicationSpec | None
    own: LeasePeerStatus
    stands_still: bool = False
    seen: Seen | None = None
    anew: PrimaryLease | None = None
    until: float | None = None
    renewed_at: float = float("-inf")
    tried_at: float = float("-inf")
    sought_at: float = float("-inf")
    handed_since: float | None = None
    in_touch_since: float = float("-inf")
    doubtful_until: float = float("-inf")
    abreast_at: float = float("inf")
    above_heard_at: float = float("inf")
    least_replicas: int = 0
    acked_at: Mapping[Member, float] = field(default_factory=dict[Member, float])
    busy: bool = False
    words: Mapping[Member, LeasePeerStatus] | None = None
    in_sync: frozenset[Member] = field(default_factory=frozenset[Member])
    candidates: frozenset[Member] = field(default_factory=frozenset[Member])
    promised_until: float = 0.0
    leave: bool = False
    rests: bool = False
    not_again_before: float = float("-inf")
    relieved_at: float = float("-inf")

    @property
    def lease(self) -> PrimaryLease | None:
        return self.seen.lease if self.seen else None

    @property
    def holds(self) -> bool:
        """Whether the Lease names this seat, or this member where `up` appointed it."""
        return self.lease is not None and self.lease.holder in (self.me, HolderIdentity(self.me.member))

    @property
    def others(self) -> frozenset[Member]:
        """Who has to promise not to take over."""
        return self.candidates - {self.me.member}

    @property
    def members(self) -> frozenset[Member]:
        """Whom to ask: the declared ones, and those that may take over."""
        declared = frozenset(self.spec.everybody) if self.spec else frozenset[Member]()
        return (declared | self.others) - {self.me.member}

    @property
    def age_s(self) -> float:
        """For how long the Lease has been seen unchanged."""
        return self.now - self.seen.since if self.seen is not None else 0.0

    @property
    def expired(self) -> bool:
        """Whether the Lease has run out by the own clock, with some time to spare."""
        return self.seen is not None and self.age_s >= self.seen.take_s

    @property
    def doubtful(self) -> bool:
        """Whether the Lease tells of an earlier time, and whoever has held it since may take writes still."""
        return self.now < self.doubtful_until

    @property
    def missed_s(self) -> float:
        """For how long the holder went on after the own server had lost touch with the data, at least."""
        return max(0.0, self.seen.since - self.abreast_at) if self.seen is not None else 0.0

    @property
    def unheard_s(self) -> float:
        """For how long the holder went on after the own server had heard from it last, at least."""
        return self.seen.since - self.above_heard_at if self.seen is not None else 0.0

    @property
    def left_s(self) -> float:
        """For how long the own server may take writes, before it is stopped."""
        return 0.0 if self.until is None else self.until - SOFT_S - self.now

    def is_due(self, every_s: float) -> bool:
        """Whether a request to the API server may be sent, the last one being so long ago."""
        return not self.busy and self.now - self.tried_at >= every_s

    @cached_property
    def upstream(self) -> Member | None:
        """Which member the own server is told to follow; None for a primary, and for nobody of ours."""
        return self.member_at(address_of(self.own))

    def member_at(self, at: Address | None) -> Member | None:
        """The member that servers know under a name or an address."""
        if at is None:
            return None
        for member in self.members | {self.me.member}:
            endpoint = self.endpoint_of(member)
            if at.host in (endpoint.host, endpoint.address) and at.port == endpoint.port:
                return member
        return None


@dataclass(frozen=True)
class Idle:
    """There is nothing to do, or nothing that may be done; `why` for people, "" where all is as it should be."""

    why: str = ""


@dataclass(frozen=True)
class Ask:
    """Ask all other members' agents, and decide again."""


@dataclass(frozen=True)
class Hold:
    """Write the Lease with this seat as its holder: to renew it, to take it, or to take it back.

    `after` is the former holder while that may still take writes: then the own server isn't promoted by its agent.
    """

    why: str = ""
    after: HolderIdentity | None = None


@dataclass(frozen=True)
class Give:
    """Write the Lease with another holder.

    With `yielding` the own server is the primary still, until it has handed over. Without it the own server takes no
    writes, and won't before the Lease is held again.
    """

    to: HolderIdentity
    yielding: bool
    why: str


@dataclass(frozen=True)
class SeekPromises:
    """Ask all who may take over to promise that they don't, since the Lease can't be renewed."""


@dataclass(frozen=True)
class Promote:
    """Make the own server the primary."""

    why: str


@dataclass(frozen=True)
class StopWrites:
    """Have the own server take no more writes, and follow a member (None: nobody)."""

    to: Member | None
    why: str


@dataclass(frozen=True)
class Report:
    """Write into the Lease, which is another's, that this one isn't reached from here."""

    why: str


@dataclass(frozen=True)
class Follow:
    """Have the own server, a replica, follow a member."""

    to: Member


@dataclass(frozen=True)
class Expect:
    """The own server was made the primary by the holder's: let it take writes for a moment, until the Lease follows."""

    until: float


@dataclass(frozen=True)
class Switchover:
    """Have the own server hand its role over to the one of the holder, which is ready for it."""

    to: Member


Action: TypeAlias = (
    Idle | Ask | Hold | Give | SeekPromises | Promote | StopWrites | Report | Follow | Expect | Switchover
)
