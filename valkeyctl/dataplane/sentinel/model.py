"""The spec of Sentinel monitoring, the ACL rules that it needs, and the records of an observation."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.view import Absent, ReplicaLink, Role, Unreachable

# ----------------------------------------------------------------------------------------------------------------------
# Whom a Sentinel names. Imports nothing: agents need it early (ADR 0011).

PROMOTED = ("reconf_slaves", "update_config")
"""The states of a failover in which another server is the primary already."""


def named_by(told: Mapping[str, str], replicas: Sequence[Mapping[str, str]]) -> Mapping[str, str]:
    """The primary, out of what a Sentinel tells of a name and of its replicas.

    Who leads a failover goes on listing the former primary, with the epoch of the new one, until all others follow
    that. To clients and to other Sentinels it names the new one, and so does this.
    """
    state = told.get("failover-state", "")
    promoted = (one for one in replicas if state in PROMOTED and "promoted" in one["flags"].split(","))
    return next(promoted, told)


# ----------------------------------------------------------------------------------------------------------------------
# Sentinels that ask in the wrong place, and stay there. Imports nothing: agents need it early (ADR 0011).

#: Pings go out every second: who was silent for longer doesn't answer.
REFUSAL_SILENT_MS = 2_500
#: How far the times that a Sentinel and a server tell may be apart.
APART_S = 2.0


def is_refused(told: Mapping[str, str]) -> bool:
    """Whether a Sentinel is answered with errors alone where it takes a server, or another Sentinel, to be.

    It signed in there before it was let in, or at whoever had the name's address for a moment. It goes on asking there,
    for ever: by itself it connects anew only to who is silent.
    """
    down = "s_down" in told["flags"].split(",")
    return down and int(told["last-ping-reply"]) <= REFUSAL_SILENT_MS < int(told["last-ok-ping-reply"])


def asks_another(run_id: str, told_ms: int, own_run_id: str, uptime_s: int) -> bool:
    """Whether a Sentinel asks another server where it takes this one to be: what it was told last, `told_ms` ago, is of
    another run, and this one runs for longer.

    It came to whoever had the name's address for a moment, and is let in there too: another server of the instance, or
    one of another instance that the same Sentinels watch. Nobody is silent, so it stays.
    """
    return run_id not in ("", own_run_id) and told_ms / 1000 + APART_S < uptime_s


# ----------------------------------------------------------------------------------------------------------------------
# Who signs in where Sentinels are, and what each may do there. Tested by real failovers on every line.
#
# A set of Sentinels has one Secret with two passwords. With the one under `OPERATOR_KEY` agents and `up` sign in at
# the Sentinels as `OPERATOR`, and the Sentinels at one another and at the servers as `SENTINEL`. The one under
# `CLIENTS_KEY` is for clients, who sign in at the Sentinels as the default user and may only ask where the primary is.

OPERATOR, SENTINEL = "_operator", "_sentinel"
"""The users of our own; clients are the default user."""
OPERATOR_KEY, CLIENTS_KEY = "operator", "password"
"""The keys of the Secret."""

SENTINELS_AT_SERVERS: tuple[str, ...] = (
    "resetchannels",
    "&__sentinel__:hello",
    "+ping",
    "+info",
    "+role",
    "+publish",
    "+subscribe",
    "+multi",
    "+exec",
    "+replicaof",
    "+slaveof",
    "+config|rewrite",
    "+client|kill",
    "+client|setname",
    "+script|kill",
    # A coordinated failover is made of these. Sentinels do that since 9.0, also to servers that are older (which know
    # these commands): without the rights every one is given up.
    "+failover",
    "+client|pause",
    "+client|unpause",
)
"""The words of an ACL rule: commands and the one channel, no keys.

Source: https://valkey.io/topics/sentinel/, "Sentinel and Valkey authentication", and `sentinel.conf`.
"""

SENTINELS_AT_SENTINELS: tuple[str, ...] = (
    "resetchannels",
    "&__sentinel__:hello",
    "+ping",
    "+publish",
    "+subscribe",
    "+client|setname",
    "+sentinel|is-master-down-by-addr",
    "+sentinel|is-primary-down-by-addr",
)
"""What Sentinels ask of one another: whether it lives, whether it calls the primary down too, and for its vote."""

CLIENTS_AT_SENTINELS: tuple[str, ...] = (
    "allchannels",
    "+ping",
    "+auth",
    "+hello",
    "+role",
    "+info",
    "+client|id",
    "+client|setname",
    "+client|setinfo",
    "+client|getname",
    # valkey-go and rueidis cache on every connection, and give one up that doesn't let them.
    "+client|tracking",
    "+command",
    "+subscribe",
    "+psubscribe",
    "+unsubscribe",
    "+punsubscribe",
    "+sentinel|get-master-addr-by-name",
    "+sentinel|get-primary-addr-by-name",
    "+sentinel|master",
    "+sentinel|masters",
    "+sentinel|primary",
    "+sentinel|primaries",
    "+sentinel|replicas",
    "+sentinel|slaves",
    "+sentinel|sentinels",
    "+sentinel|ckquorum",
    "+sentinel|myid",
)
"""What clients do there: ask, and hear of what happens. They can change nothing."""

SENTINEL_COMMANDS_NEEDED: tuple[str, ...] = (
    "info",
    "sentinel|ckquorum",
    "sentinel|debug",
    "sentinel|failover",
    "sentinel|master",
    "sentinel|monitor",
    "sentinel|myid",
    "sentinel|remove",
    "sentinel|replicas",
    "sentinel|reset",
    "sentinel|sentinels",
    "sentinel|set",
)
"""The rights that the operating user needs at the Sentinels, and no more."""


# ----------------------------------------------------------------------------------------------------------------------
# What is declared of a set of Sentinels, for one monitored name.

SENTINEL_PORT = 26379
DEFAULT_PRIORITY = 100
"""The servers' own default for `replica-priority`."""

CRASH_AT_HANDOVER = frozenset({"9.1.0"})
"""Releases whose Sentinels may crash at `SENTINEL FAILOVER … COORDINATED`, which isn't used there.

Source: https://github.com/valkey-io/valkey/issues/4066
"""

# What Sentinel itself takes is wider; RESET reads its argument as a pattern, so nothing that could be one.
_NAME = re.compile(r"[A-Za-z0-9._-]{1,200}")
_ID = re.compile(r"[0-9a-f]{40}")


@dataclass(frozen=True, order=True)
class Sentinel(Member):
    """One of the Sentinels, by its ordinal. No member of the dataset, though asked over the same kind of links."""

    def __str__(self) -> str:
        return f"sentinel-{self.ordinal}"


def sentinel(ordinal: int) -> Sentinel:
    """The Sentinel with an ordinal."""
    return Sentinel(0, ordinal)


@dataclass(frozen=True)
class Parameters:
    """How Sentinels watch and fail over: Sentinel's own settings of these names, times in milliseconds.

    `down_after_ms`: how long a server is silent until a Sentinel calls it down. `failover_timeout_ms`: how long the
    parts of a failover may take. `parallel_syncs`: how many replicas turn to a new primary at a time.
    """

    down_after_ms: int = 5_000
    failover_timeout_ms: int = 60_000
    parallel_syncs: int = 1


@dataclass(frozen=True)
class SentinelSpec:
    """The declared state of one monitored name at a set of Sentinels.

    `name` is the monitored name: unique among all that share the Sentinels and among all Sentinels that could meet.
    `servers` are the declared members of the dataset and their names. `primary` is the one of them that is the primary
    as far as the caller knows; it counts only where neither the Sentinels nor the servers say more.

    `sentinels` is how many Sentinels there are, with the ordinals from 0; `leaving` those that exist and aren't
    declared any more. `quorum` is how many of them have to call the primary down; less than a majority is refused
    unless `any_quorum`. `ids` are the fixed ids of Sentinels, by ordinal; those are verified here, and given in their
    files.

    `user` is whom the Sentinels sign in at the servers as (None: the default user); `authenticated` says that there is
    a password, which is handed over when steps are carried out and is no part of any declaration.

    `wanted` is the member that is to have the primary's role; None leaves it wherever it is. `priorities` are the
    members' declared `replica-priority` values where they aren't the default. `handover_timeout_ms` is how long a
    planned handover may keep writes waiting before the primary goes on instead.
    """

    name: str
    servers: Mapping[Member, Address] = field(hash=False)
    sentinels: int
    quorum: int
    primary: Member | None = None
    parameters: Parameters = Parameters()
    user: str | None = None
    authenticated: bool = False
    any_quorum: bool = False
    ids: Mapping[int, str] = field(default_factory=dict[int, str], hash=False)
    leaving: tuple[Sentinel, ...] = ()
    wanted: Member | None = None
    priorities: Mapping[Member, int] = field(default_factory=dict[Member, int], hash=False)
    handover_timeout_ms: int = 2_000

    def __post_init__(self) -> None:
        if not _NAME.fullmatch(self.name):
            raise ValueError(f"{self.name!r} can't be a monitored name: letters, digits, '.', '_' and '-' only")
        if not self.servers:
            raise ValueError("there are no servers to monitor")
        if self.sentinels < 1:
            raise ValueError(f"there must be at least one Sentinel, got {self.sentinels}")
        if not 1 <= self.quorum <= self.sentinels:
            raise ValueError(f"the quorum must be 1 to {self.sentinels}, got {self.quorum}")
        if self.quorum < majority(self.sentinels) and not self.any_quorum:
            raise ValueError(f"the quorum must be at least {majority(self.sentinels)} of {self.sentinels} Sentinels")
        if min(self.parameters.down_after_ms, self.parameters.failover_timeout_ms, self.parameters.parallel_syncs) < 1:
            raise ValueError(f"the parameters must be at least 1 each, got {self.parameters}")
        for member in (self.primary, self.wanted, *self.priorities):
            if member is not None and member not in self.servers:
                raise ValueError(f"{member} is no declared server")
        if any(ordinal.ordinal < self.sentinels for ordinal in self.leaving):
            raise ValueError("a Sentinel can't be declared and leaving")
        if any(not _ID.fullmatch(declared) for declared in self.ids.values()):
            raise ValueError("a Sentinel's id has 40 hexadecimal digits")
        if len(set(self.ids.values())) < len(self.ids):
            raise ValueError("two Sentinels can't have the same id")

    @cached_property
    def declared(self) -> tuple[Sentinel, ...]:
        """Every declared Sentinel, by ordinal."""
        return tuple(sentinel(ordinal) for ordinal in range(self.sentinels))

    @cached_property
    def everybody(self) -> tuple[Sentinel, ...]:
        """The declared Sentinels, and those that are leaving."""
        return self.declared + self.leaving

    def priority(self, member: Member) -> int:
        """A member's declared `replica-priority`."""
        return self.priorities.get(member, DEFAULT_PRIORITY)

    def is_at(self, address: Address, member: Member, endpoint: Endpoint | None = None) -> bool:
        """Whether an address is a member's: by its declared name, or by the address that its Pod has now."""
        if self.servers[member].is_same(address):
            return True
        return endpoint is not None and Address(endpoint.address, endpoint.port).is_same(address)


def majority(count: int) -> int:
    """The smallest number that is more than half."""
    return count // 2 + 1


# ----------------------------------------------------------------------------------------------------------------------
# What was seen: one record per declared Sentinel and per declared server, as each told it itself.

SILENT_MS = 2_500


@dataclass(frozen=True)
class Monitored:
    """What a Sentinel monitors under the name. `address` is whom it names as the primary.

    `down`: it, or with the others (`agreed_down`), calls the primary down. `linked`: its links to the primary stand,
    though they may be new and refused in a moment. `answered_ms` ago the primary last answered well to its ping, which
    it sends every second. `run_id` is what the primary told `told_ms` ago, "" where it hasn't told it yet.
    `failing_over` means that it leads a failover now, whose state it calls `failover_state` ("" otherwise).
    `config_epoch` tells which of two Sentinels with different primaries knows the newer one.
    """

    address: Address
    quorum: int
    config_epoch: int
    parameters: Parameters
    down: bool = False
    agreed_down: bool = False
    linked: bool = True
    answered_ms: int = 0
    failing_over: bool = False
    failover_state: str = ""
    run_id: str = ""
    told_ms: int = 0

    @property
    def is_reached(self) -> bool:
        """Whether the Sentinel reaches the primary, and is let in there."""
        return self.linked and not self.down and self.answered_ms <= SILENT_MS

    @property
    def is_calm(self) -> bool:
        """Whether the Sentinel sees nothing wrong with the primary."""
        return self.is_reached and not (self.agreed_down or self.failing_over)


@dataclass(frozen=True)
class KnownReplica:
    """A replica as a Sentinel knows it, from what it told it up to 10 s ago. Ages and times in milliseconds.

    `down`: it doesn't answer that Sentinel, `linked`: the links to it stand. `refuses`: see `refusal.is_refused`.
    `link_down_ms` is for how long it has had no link to its primary (0: it has one).
    """

    address: Address
    run_id: str
    priority: int
    offset: int
    down: bool = False
    linked: bool = True
    refuses: bool = False
    answered_ms: int = 0
    told_ms: int = 0
    link_down_ms: int = 0


@dataclass(frozen=True)
class KnownSentinel:
    """Another Sentinel as one knows it. `heard_ms` since it was last heard to say what it monitors, in milliseconds.

    `linked`: the link to it stands, so that it can be asked for its vote; it comes some time after it is known.
    `refuses`: see `refusal.is_refused`; no vote comes from there.
    """

    sentinel_id: str
    address: Address
    down: bool = False
    linked: bool = True
    refuses: bool = False
    heard_ms: int = 0


@dataclass(frozen=True)
class SentinelView:
    """One Sentinel, told by itself: `monitored` is None when it doesn't know the name.

    `reaches_quorum` is its answer to `SENTINEL CKQUORUM`, `quorum_told` its words. `in_tilt`: its clock or its process
    stood still, and it doesn't act for half a minute. `asks_every_ms`: how often it asks servers what they are; None
    where it doesn't tell.
    """

    endpoint: Endpoint
    sentinel_id: str
    version: str
    monitored: Monitored | None = None
    replicas: tuple[KnownReplica, ...] = ()
    others: tuple[KnownSentinel, ...] = ()
    reaches_quorum: bool = False
    quorum_told: str = ""
    in_tilt: bool = False
    asks_every_ms: int | None = None

    @property
    def member(self) -> Member:
        """Which Sentinel it is."""
        return self.endpoint.member

    @property
    def knows_servers(self) -> bool:
        """Whether it has ever heard of a server what that is: the primary lets it in, or has told it its replicas."""
        return self.monitored is not None and (self.monitored.is_reached or bool(self.replicas))

    @property
    def coordinates(self) -> bool:
        """Whether its `SENTINEL FAILOVER … COORDINATED` can be used: since 9.0, but where it crashes the Sentinel."""
        return int(self.version.partition(".")[0] or 0) >= 9 and self.version not in CRASH_AT_HANDOVER


@dataclass(frozen=True)
class ServerView:
    """One server of the dataset, told by itself.

    `primary` and `link` are a replica's, `followers` are the replicas that a primary counts, by the addresses that they
    gave it. `failing_over`: it is handing its role over at this moment. `priority` is its live `replica-priority`.
    `run_id` is new at every start, `uptime_s` ago.
    """

    endpoint: Endpoint
    role: Role
    version: str
    offset: int
    priority: int
    primary: Address | None = None
    link: ReplicaLink | None = None
    followers: tuple[Address, ...] = ()
    failing_over: bool = False
    run_id: str = ""
    uptime_s: int = 0

    @property
    def member(self) -> Member:
        """The place in the dataset that this server has."""
        return self.endpoint.member


SentinelOutcome = SentinelView | Unreachable | Absent
ServerOutcome = ServerView | Unreachable | Absent


@dataclass(frozen=True)
class SentinelsView:
    """One observation: an outcome for every Sentinel, declared or leaving, and for every declared server."""

    outcomes: Mapping[Member, SentinelOutcome]
    servers: Mapping[Member, ServerOutcome]

    @cached_property
    def sentinels(self) -> Mapping[Sentinel, SentinelView]:
        """The Sentinels that answered."""
        return {
            member: outcome
            for member, outcome in self.outcomes.items()
            if isinstance(member, Sentinel) and isinstance(outcome, SentinelView)
        }

    @cached_property
    def nodes(self) -> Mapping[Member, ServerView]:
        """The servers that answered."""
        return {member: outcome for member, outcome in self.servers.items() if isinstance(outcome, ServerView)}
