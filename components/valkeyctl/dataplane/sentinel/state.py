"""`SentinelState`: the agreed primary, stale entries, and the replica that a Sentinel would promote. Pure."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.dataplane.copies import MAX_SILENCE_S
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.replication.model import ServerView, SwitchoverState
from valkeyctl.dataplane.sentinel.model import (
    PROMOTED,
    KnownReplica,
    Monitored,
    Sentinel,
    SentinelOutcome,
    SentinelSpec,
    SentinelsView,
    SentinelView,
    is_misdirected,
    majority,
)
from valkeyctl.dataplane.view import Absent, Role

SILENT_MS = 5_000
STALE_MS = 30_000


def is_eligible(replica: KnownReplica, down_after_ms: int) -> bool:
    """Return whether a Sentinel would consider the replica: reachable, recent enough, and with a nonzero priority.

    Source: `sentinelSelectReplica` in Valkey's `src/sentinel.c`, the same in 8.1 and 9.1.
    """
    return (
        not replica.down
        and replica.linked
        and replica.ping_age_ms <= SILENT_MS
        and replica.priority != 0
        and replica.info_age_ms <= STALE_MS
        and replica.link_down_ms <= 10 * down_after_ms
    )


def eligible(sentinel: SentinelView) -> list[KnownReplica]:
    """Return the replicas that a Sentinel would consider for promotion now."""
    if sentinel.monitored is None:
        return []
    down_after_ms = sentinel.monitored.parameters.down_after_ms
    return [replica for replica in sentinel.replicas if is_eligible(replica, down_after_ms)]


def would_select(sentinel: SentinelView, wanted: KnownReplica) -> bool:
    """Return whether the Sentinel would promote `wanted` regardless of the replicas' offsets.

    The lowest priority value wins. Ties go to the higher offset, which changes with every write, so a tie returns
    False.
    """
    considered = eligible(sentinel)
    return wanted in considered and all(wanted.priority < other.priority for other in considered if other is not wanted)


@dataclass(frozen=True)
class SentinelState:
    """A spec and an observation, with the values that the planner and the conditions derive from them. Pure."""

    spec: SentinelSpec
    view: SentinelsView

    @cached_property
    def sentinels(self) -> Mapping[Sentinel, SentinelView]:
        """Return the desired Sentinels that answered."""
        return {member: self.view.sentinels[member] for member in self.spec.members if member in self.view.sentinels}

    @cached_property
    def monitoring(self) -> Mapping[Sentinel, Monitored]:
        """Return the view of the primary of each desired Sentinel that answered and monitors the name."""
        return {member: view.monitored for member, view in self.sentinels.items() if view.monitored is not None}

    @property
    def servers(self) -> Mapping[Member, ServerView]:
        """Return the servers in the spec that answered."""
        return self.view.nodes

    @cached_property
    def failing_over(self) -> tuple[Member, ...]:
        """Return the Sentinels, including leaving ones, and the servers that report a failover or switchover."""
        leaders = [m for m, view in self.view.sentinels.items() if view.monitored and view.monitored.failing_over]
        return (*leaders, *(m for m, server in self.servers.items() if server.switchover is not SwitchoverState.NONE))

    @property
    def majority_responds(self) -> bool:
        """Return whether a majority of the desired Sentinels answered."""
        return len(self.sentinels) >= majority(self.spec.sentinels)

    @cached_property
    def primary(self) -> ServerView | None:
        """Return the current primary, or None while that is uncertain.

        A server's own role is not enough. Among the servers that report the primary role, the one that Sentinels report
        with the highest config epoch wins. Ties go to the one with more Sentinels, then to `spec.primary`.

        If no Sentinel reports any of them, no monitored server may be unresponsive. A sole primary then counts if it
        forms a majority with its replicas, or is `spec.primary`. Of several, `spec.primary` counts, but only if no
        Sentinel monitors the name.
        """
        primaries = [server for server in self.servers.values() if server.role is Role.PRIMARY]
        votes = Counter[tuple[int, Member]]()
        for monitored in self.monitoring.values():
            votes.update(
                (monitored.config_epoch, server.member) for server in primaries if self.is_at(monitored.address, server)
            )
        if votes:
            newest = max(epoch for epoch, _ in votes)
            ranked = Counter({member: count for (epoch, member), count in votes.items() if epoch == newest})
            (best, count), *others = ranked.most_common(2)
            if not others or others[0][1] < count:
                return self.servers[best]
            return next((self.servers[member] for member in ranked if member == self.spec.primary), None)
        return self._primary_from_servers(primaries)

    def _primary_from_servers(self, primaries: list[ServerView]) -> ServerView | None:
        # An unresponsive monitored server may still be the primary or be failed over; leave that to the Sentinels.
        if any(self._is_silent(monitored.address) for monitored in self.monitoring.values()):
            return None
        if len(primaries) != 1:
            by_name = [server for server in primaries if server.member == self.spec.primary]
            return by_name[0] if by_name and not self.monitoring else None
        only = primaries[0]
        following = [s for s in self.servers.values() if s.upstream is not None and self.is_at(s.upstream, only)]
        followed = 1 + len(following) >= majority(len(self.spec.servers))
        return only if followed or only.member == self.spec.primary else None

    def _is_silent(self, address: Address) -> bool:
        """Return whether `address` belongs to a server in the spec that did not answer."""
        return any(
            self.spec.is_at(address, member, self.endpoint(member))
            for member in self.spec.servers
            if member not in self.servers
        )

    def endpoint(self, member: Member) -> Endpoint | None:
        """Return a server's current endpoint; None if it has no Pod."""
        outcome = self.view.servers[member]
        return None if isinstance(outcome, Absent) else outcome.endpoint

    def is_at(self, address: Address, server: ServerView) -> bool:
        """Return whether `address` is the DNS or IP address of `server`."""
        return self.spec.is_at(address, server.member, server.endpoint)

    def member_at(self, address: Address) -> Member | None:
        """Return the member with this address; None for a foreign address."""
        return next((m for m in self.spec.servers if self.spec.is_at(address, m, self.endpoint(m))), None)

    @cached_property
    def agreeing(self) -> tuple[Sentinel, ...]:
        """Return the Sentinels that monitor the current primary."""
        live = self.primary
        return tuple(
            m for m, monitored in self.monitoring.items() if live is not None and self.is_at(monitored.address, live)
        )

    @cached_property
    def disagreeing(self) -> tuple[Sentinel, ...]:
        """Return the Sentinels that monitor another server under the name."""
        return tuple(member for member in self.monitoring if member not in self.agreeing)

    @cached_property
    def leaving_disagreeing(self) -> tuple[Sentinel, ...]:
        """Return the leaving Sentinels that monitor another server than the primary, and would propagate it."""
        live = self.primary
        views = self.view.sentinels
        entries = {member: views[member].monitored for member in self.spec.leaving if member in views}
        return tuple(m for m, entry in entries.items() if live and entry and not self.is_at(entry.address, live))

    @cached_property
    def voters(self) -> int:
        """Return the number of Sentinels, including leaving ones, that monitor the current primary and can vote."""
        live = self.primary
        entries = [entries.monitored for entries in self.view.sentinels.values()]
        return sum(1 for monitored in entries if live and monitored and self.is_at(monitored.address, live))

    @cached_property
    def not_monitoring(self) -> tuple[Sentinel, ...]:
        """Return the Sentinels that answered and do not monitor the name."""
        return tuple(member for member in self.sentinels if member not in self.monitoring)

    @cached_property
    def newest_epoch(self) -> int:
        """Return the highest config epoch among the Sentinels that monitor the current primary."""
        return max((self.monitoring[member].config_epoch for member in self.agreeing), default=0)

    @cached_property
    def replicas(self) -> tuple[ServerView, ...]:
        """Return the servers that are configured as replicas of the primary, whether or not they are in sync."""
        live = self.primary
        return tuple(
            s for s in self.servers.values() if live and s.upstream is not None and self.is_at(s.upstream, live)
        )

    def is_in_sync(self, server: ServerView) -> bool:
        """Return whether a server is a replica of the primary with a working link.

        In a partition, both servers report the link as up for a minute. Only the acknowledgments stop.
        """
        if self.primary is None or server not in self.replicas or server.link is None:
            return False
        lags_s = [listed.lag_s or 0 for listed in self.primary.replicas if self.is_at(listed.at, server)]
        return server.link.up and min(lags_s, default=0) < MAX_SILENCE_S

    def replica_of(self, view: SentinelView, member: Member) -> KnownReplica | None:
        """Return the Sentinel's replica entry for `member`, preferring one that is not down; None if there is none."""
        endpoint = self.endpoint(member)
        known = [replica for replica in view.replicas if self.spec.is_at(replica.address, member, endpoint)]
        return next(iter(sorted(known, key=lambda replica: replica.down)), None)

    def would_promote(self, member: Sentinel, server: Member) -> bool:
        """Return whether the Sentinel `member` would promote `server`, both now and after its next `INFO` refresh.

        Its cached priorities can be 10 s old, so the live ones are checked too: a replica that was deprioritized for an
        earlier switchover may be tied again.
        """
        known = self.replica_of(self.sentinels[member], server)
        rivals = (
            other.priority for other in self.servers.values() if other.role is Role.REPLICA and other.member != server
        )
        return (
            known is not None
            and server not in self.misdirected(member)
            and would_select(self.sentinels[member], known)
            and all(priority == 0 or priority > known.priority for priority in rivals)
        )

    def has_outdated_priorities(self, member: Sentinel) -> bool:
        """Return whether a Sentinel's next `INFO` will change the priority that it has recorded for a replica."""
        excluded = (*self.unreachable_replicas(member), *self.rejected_by(member), *self.misdirected(member))
        known = ((name, replica) for name, replica in self._known_replicas(member) if name not in excluded)
        return any(replica.priority != self.servers[name].priority for name, replica in known)

    def unreachable_replicas(self, member: Sentinel) -> tuple[Member, ...]:
        """Return the responding replicas that a Sentinel knows but cannot reach, and so could not promote."""
        return tuple(name for name, replica in self._known_replicas(member) if replica.down or not replica.linked)

    def rejected_by(self, member: Sentinel) -> tuple[Member, ...]:
        """Return the responding replicas that reject a Sentinel's credentials. This does not recover by itself.

        A Sentinel does not report which error it gets, and a server with a disk problem replies MISCONF to `PING`.
        """
        rejecting = (name for name, replica in self._known_replicas(member) if replica.rejects)
        return tuple(name for name in rejecting if not self.servers[name].disk_problem)

    def misdirected(self, member: Sentinel) -> tuple[Member, ...]:
        """Return the members for which a Sentinel is connected to the wrong server. This does not recover by itself."""
        monitored = self.monitoring[member]
        known = [(self.member_at(monitored.address), monitored), *self._known_replicas(member)]
        pairs = ((self.servers[name], entry) for name, entry in known if name is not None and name in self.servers)
        return tuple(
            server.member
            for server, entry in pairs
            if is_misdirected(entry.run_id, entry.info_age_ms, server.run_id, server.uptime_s)
        )

    def _known_replicas(self, member: Sentinel) -> Iterator[tuple[Member, KnownReplica]]:
        """Yield each responding replica that a Sentinel knows, with the Sentinel's entry for it."""
        for server in self.replicas:
            if replica := self.replica_of(self.sentinels[member], server.member):
                yield server.member, replica

    def undiscovered(self, member: Sentinel, only: Iterable[Sentinel] | None = None) -> tuple[str, ...]:
        """Return the names of the responding peers that a Sentinel is missing.

        These are the Sentinels to which it is not connected and the replicas that it has not discovered. If `only` is
        given, only those Sentinels are checked, and no replicas.
        """
        view = self.sentinels[member]
        known = {other.sentinel_id for other in view.others if other.linked}
        expected = self.sentinels if only is None else only
        others = [m for m in expected if m != member and self.sentinels[m].sentinel_id not in known]
        if only is not None:
            return tuple(map(str, others))
        replicas = [s.member for s in self.replicas if self.replica_of(view, s.member) is None]
        return tuple(str(lacking) for lacking in (*others, *replicas))


@dataclass(frozen=True)
class ReportedPrimary:
    """The primary according to the Sentinels.

    Attributes:
        authoritative: Whether the Sentinels are responsible for choosing the primary, even if they are unreachable.
        primary: The member that they report; None if there is none or it is not in the spec.
        uncertain: Whether the report may be outdated, because a promotion is in progress or too few Sentinels answered.
    """

    authoritative: bool
    primary: Member | None = None
    uncertain: bool = False


def primary_reported_by(spec: SentinelSpec, outcomes: Mapping[Member, SentinelOutcome]) -> ReportedPrimary:
    """Return the primary reported by the Sentinel with the highest config epoch. Pure.

    If a majority answers and none monitors the name, the Sentinels are not responsible for the primary. If fewer
    answer, they remain responsible, because the unreachable ones may still fail over.
    """
    answered = [outcome for outcome in outcomes.values() if isinstance(outcome, SentinelView)]
    watching = [view.monitored for view in answered if view.monitored is not None]
    too_few = sum(view.member in spec.members for view in answered) < majority(spec.sentinels)
    if not watching:
        return ReportedPrimary(authoritative=too_few, uncertain=too_few)
    newest = max(watching, key=lambda monitored: monitored.config_epoch)
    named = next((member for member in spec.servers if spec.is_at(newest.address, member)), None)
    # Once the replica is promoted, it is reported as the primary, although the failover continues.
    deciding = any(monitored.failing_over and monitored.failover_state not in PROMOTED for monitored in watching)
    return ReportedPrimary(authoritative=True, primary=named, uncertain=too_few or deciding)
