"""Forced failover when a primary's server is down, and detection of replication from the wrong primary."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.agent.client import ErrorReply, Link, MalformedReply
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.datadir import node_table
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.candidates import NONE, CandidateRanking
from valkeyctl.agent.failover.cluster_startup import RULES, Rules, Told, follows, newer_owners
from valkeyctl.agent.member_status import Kind, MemberStatus, Owner, Server
from valkeyctl.agent.monitor import ServerState, Watch
from valkeyctl.agent.peers import Peers, RecentStatusCache, loads
from valkeyctl.agent.prestop import must_not_take_over
from valkeyctl.agent.self_report import StatusReporter
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import union
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# When a replica takes over from a primary whose server is down and kept down by its own agent.
#
# The servers would elect a replica themselves, once a node timeout has passed, if most primaries vote and if its data
# is young enough. Here the primary's agent promises that its server doesn't run and won't start before it says so
# (`Tale.held`), so nothing has to be waited for: first an election at once (CLUSTER FAILOVER FORCE: a majority of the
# primaries agrees on the epoch), and where no majority votes, CLUSTER FAILOVER TAKEOVER. That promise is what makes a
# takeover safe: there is no second primary. Without it nothing is done here, whatever else is known.
#
# Every replica judges the same tales in the same way, so that they agree on who it is without a word.


class How(StrEnum):
    """The option of CLUSTER FAILOVER."""

    FORCE = "FORCE"
    TAKEOVER = "TAKEOVER"


@dataclass(frozen=True)
class Promote:
    """The replica is to be promoted now. `warning`: newer data may be lost by it, which is to be told loudly."""

    how: How
    why: str
    warning: bool = False

    def __str__(self) -> str:
        """One line for a log."""
        return f"it stands in for its primary ({self.how}): {self.why}"


@dataclass(frozen=True)
class Stay:
    """The replica remains one for now."""

    why: str

    def __str__(self) -> str:
        """One line for a log."""
        return f"it doesn't stand in for its primary: {self.why}"


def stand_in(
    me: MemberStatus, told: Told, down_s: float, *, forced_s: float | None = None, rules: Rules = RULES
) -> Promote | Stay:
    """Whether the server of `me`, a replica, is to be promoted now, and how.

    `down_s` counts from when its primary was first told to be down, `forced_s` from when CLUSTER FAILOVER FORCE was
    last sent for it (None: not since then). `me` and the primary's tale must be from after that, and the primary's not
    older than a second: a takeover rests on it. Acting twice on the same answer does no harm.
    """
    office = next((owner for owner in me.owners if owner.node_id == me.primary_id), None)
    refusal = _unfit(me, office)
    if refusal or office is None:
        return Stay(refusal)
    case = _Case(me, office, told, rules)
    refusal = case.primary_refuses() or case.others_first(down_s)
    return Stay(refusal) if refusal else case.promotion(forced_s)


def _unfit(me: MemberStatus, office: Owner | None) -> str:
    """Why it could never stand in as it is, whatever others tell; "" when it could."""
    if me.server is not Server.UP or me.role is not Role.REPLICA:
        return "it is no replica that serves"
    if office is None or not (office.slots or me.importing):
        return "its primary owns no slots"
    if me.data.kind is Kind.NOTHING:
        return "it never had a whole copy of its primary's data"
    if me.data.kind is Kind.UNKNOWN:
        return "it isn't known what data it has"
    return ""


def _shows(tale: MemberStatus) -> bool:
    """Whether a replica's data can be had, or compared: not that in the memory of a server that doesn't answer."""
    return tale.data.kind is not Kind.UNKNOWN and (tale.server is Server.UP or tale.data.kind is not Kind.LIVE)


class _Case:
    """One replica, the office of its primary (its node and slots as this replica knows them), and what others tell."""

    def __init__(self, me: MemberStatus, office: Owner, told: Told, rules: Rules) -> None:
        self.me, self.office, self.told, self.rules = me, office, told, rules
        others = [tale for tale in told.values() if follows(tale, office.node_id) and tale.member != me.member]
        rivals = [tale for tale in others if _shows(tale)]
        self.mute = {tale.member for tale in others} - {tale.member for tale in rivals}
        self.scale = CandidateRanking([me, *rivals])
        self.rivals = sorted(rivals, key=self._rank)
        by_id = next((tale for tale in told.values() if tale.node_id == office.node_id), None)
        # Where its member is another node by now, that one's tale tells that the former is gone.
        self.primary = by_id or (told.get(office.member) if office.member is not None else None)

    def primary_refuses(self) -> str:
        """Why its primary needs nobody in its place; "" when it does."""
        office, primary = self.office, self.primary
        heirs = newer_owners(office.node_id, office.slots, office.config_epoch, self.told)
        if office.slots and office.slots.issubset(union(heir.slots for heir in heirs)):
            return "its primary's slots have another owner by now"
        if primary is None:
            return "its primary's agent hasn't told how it is"
        if primary.node_id != office.node_id:
            # Its Pod lost its disk. The node that it was can't come back, and what is there now is no data of its.
            return ""
        return self._holds_its_own(primary)

    def _holds_its_own(self, primary: MemberStatus) -> str:
        if primary.role is not Role.PRIMARY or not primary.entrusted:
            return "its primary has given up its slots"
        if primary.running:
            return f"its primary's server is {primary.server}"
        if not primary.held:
            return "its primary's server may start at any moment"
        if not self.scale.is_ahead(self.me, primary):
            return f"its primary has as much on its disk ({primary.data.kind}) and can start from that"
        return ""

    def others_first(self, down_s: float) -> str:
        """Which other replica is to stand in, or has to be heard before; "" when it is this one's turn."""
        for rival in self._better():
            if down_s < self.rules.patience_s(rival):
                return f"{rival.member} comes before it, and its server is {rival.server}"
        silent = ", ".join(map(str, self._silent()))
        in_sync = self.me.data.kind is Kind.LIVE and self.me.synced
        if silent and down_s < (self.rules.silent_s if in_sync else self.rules.absent_s):
            return f"not heard yet: {silent}"
        return ""

    def promotion(self, forced_s: float | None) -> Promote | Stay:
        """How to go about it: an election first, unless it can't be won."""
        why = f"nobody is known to have newer data than its own ({self.me.data.kind} at offset {self.me.data.offset})"
        missed = [*map(str, self._silent()), *(str(rival.member) for rival in self._better())]
        if missed:
            why += f"; not waited for any longer: {', '.join(missed)}"
        doubt = self._doubt()
        if not doubt and not self._enough_voters():
            return Promote(How.TAKEOVER, f"{why}; most primaries are down", bool(missed))
        if forced_s is None:
            return Promote(How.FORCE, why, bool(missed))
        if forced_s < self.rules.force_s:
            return Stay("it awaits the votes")
        if not doubt:
            return Promote(How.TAKEOVER, f"{why}; it wasn't elected in {forced_s:.1f} s", bool(missed))
        if forced_s < self.rules.again_s:
            return Stay(f"it wasn't elected, and mustn't take over: {doubt}")
        return Promote(How.FORCE, f"{why}; the last election failed", bool(missed))

    def _better(self) -> list[MemberStatus]:
        """The other replicas that should rather stand in, the best first."""
        return [rival for rival in self.rivals if self._rank(rival) < self._rank(self.me) and self._could(rival)]

    def _could(self, rival: MemberStatus) -> bool:
        """Whether another replica has data that is worth standing in with."""
        primary = self.primary
        if primary is None or primary.node_id != self.office.node_id:
            return self.scale.replica(rival) > NONE
        return self.scale.is_ahead(rival, primary)

    def _rank(self, tale: MemberStatus) -> tuple[float, ...]:
        """Sorts by who should stand in: the newest data first, equals by their ordinals."""
        first, second = self.scale.replica(tale)
        return (-first, -second, tale.member.shard, tale.member.ordinal)

    def _silent(self) -> list[Member]:
        """The other replicas of its primary that haven't told, or whose servers don't answer."""
        tellers = [self.me, *([self.primary] if self.primary else [])]
        followers = {one.member for tale in tellers for one in tale.followers if one.primary_id == self.office.node_id}
        heard = {self.me.member, *self.told}
        return sorted({member for member in followers if member is not None and member not in heard} | self.mute)

    def _doubt(self) -> str:
        """Why its picture of the slots may be old, so that without votes it might take too much; "" if it isn't."""
        office, primary = self.office, self.primary
        if any(newer_owners(office.node_id, office.slots, office.config_epoch, self.told)):
            return "another node owns some of its primary's slots by now"
        if primary is None or primary.node_id != office.node_id:
            return ""
        if primary.slots != office.slots or primary.config_epoch > max(office.config_epoch, self.me.current_epoch):
            return "its primary knew of other slots than it does"
        return ""

    def _enough_voters(self) -> bool:
        """Whether a majority of the primaries may be there to vote: all but those that are told to be down."""
        by_id = {tale.node_id: tale for tale in self.told.values()}
        voters = [owner for owner in self.me.owners if owner.slots]
        down = 0
        for voter in voters:
            tale = by_id.get(voter.node_id)
            replaced = tale is None and voter.member in self.told
            down += replaced or (tale is not None and not tale.running) or voter.node_id == self.office.node_id
        return len(voters) - down > len(voters) // 2


# ----------------------------------------------------------------------------------------------------------------------
# The thread that has this member's server stand in for its primary, when `stand_in` says so.

ASK_S = 0.3
"""How long the others' agents may take to answer."""
ACT_S = 0.8
"""An answer that is older is not acted on: its teller may not stand by it any more (`promise.PROMISE_S`)."""
AGAIN_S = 0.1
"""Between two questions while the link to the primary is down."""
SILENT_S = 5.0
"""How long a copy counts as in sync after its link broke, while the primary's agent doesn't say that its server ended
too: it may have gone on, cut off from here."""
AT_REST_S = 1.0
"""Between two looks while it is up, or while the primary is told to go on."""


class Promotion:
    """Watches a replica's link; asks its primary's agent when it breaks; acts on what the tales say."""

    def __init__(
        self,
        watch: Watch,
        telling: StatusReporter,
        peers: Peers[MemberStatus],
        log: Log,
        *,
        connect: Callable[[], Link],
        rules: Callable[[], Rules],
    ) -> None:
        """`connect` gives a new connection to the own server, or raises OSError."""
        self._rules = rules
        self._watch = watch
        self._telling = telling
        self._peers = peers
        self._connect = connect
        self._log = log
        self._hint = threading.Event()
        self._down_at: float | None = None
        self._silent_at: float | None = None
        self._forced_at: float | None = None
        self._linked = False
        self._lately = RecentStatusCache[MemberStatus](loads)
        self._said = ""

    def hint(self, teller: MemberStatus) -> None:
        """A member told that its server is down: should this one be its replica, it needn't wait to notice."""
        if teller.held:
            self._hint.set()

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Watch until `stopping` is set."""
        pause_s = AT_REST_S
        while not stopping.is_set():
            beat()
            hinted = self._hint.wait(pause_s)
            self._hint.clear()
            state = self._watch.look_again(ASK_S) if hinted else self._watch.state
            if state.serving and state.is_replica and not state.link_up and self._consider():
                pause_s = AGAIN_S
            else:
                pause_s = AT_REST_S
                self._down_at = self._silent_at = self._forced_at = None
                self._said = ""

    def note(self, state: ServerState) -> None:
        """Called with every look: a link that has just broken is a reason to ask at once."""
        broken = state.serving and state.is_replica and not state.link_up
        if broken and self._linked:
            self._hint.set()
        self._linked = state.link_up

    def _consider(self) -> bool:
        """Judge by what the others tell now, and act on it; False when the primary goes on."""
        asked_at = time.monotonic()
        me = self._telling.or_nothing()
        members = {one.member for one in (*me.owners, *me.followers)}
        told = self._peers.ask([member for member in members if member], ASK_S)
        primary = next((tale for tale in told.values() if tale.node_id == me.primary_id), None)
        if primary is not None and primary.running:
            # It goes on without us. What it tells is newer than our question, and so is the state of our link.
            if not self._watch.look_again(ASK_S).link_up:
                self._telling.missed_some()
            return False
        self._note_word(me, told, asked_at)
        down_s = asked_at - (self._down_at or asked_at)
        forced_s = None if self._forced_at is None else asked_at - self._forced_at
        self._watch.look_again(ASK_S)
        me, rules, with_silent = self._telling.or_nothing(), self._rules(), self._lately.added_to(told)
        verdict = stand_in(me, told, down_s, forced_s=forced_s, rules=rules)
        if isinstance(verdict, Promote) and len(with_silent) > len(told):
            awaited = stand_in(me, with_silent, down_s, forced_s=forced_s, rules=rules)
            verdict = awaited if isinstance(awaited, Stay) else verdict
        if not isinstance(verdict, Promote):
            self._say(str(verdict))
        else:
            self._act(verdict, asked_at)
        return True

    def _note_word(self, me: MemberStatus, told: Mapping[Member, MemberStatus], asked_at: float) -> None:
        """Remember since when the primary is told to be down; while it never was, a copy in sync ages."""
        if self._down_at is not None:
            return
        place = next((owner.member for owner in me.owners if owner.node_id == me.primary_id), None)
        if place in told or any(tale.node_id == me.primary_id for tale in told.values()):
            self._down_at = asked_at
            return
        self._silent_at = self._silent_at or asked_at
        if asked_at - self._silent_at > SILENT_S:
            self._telling.missed_some()

    def _act(self, verdict: Promote, asked_at: float) -> None:
        """Tell the own server, unless that took so long that the verdict rests on what is over; it is judged anew."""
        try:
            with self._connect() as link:
                if must_not_take_over(link):
                    self._say("it doesn't stand in for its primary: its server is told not to, as for a pause")
                    return
                if time.monotonic() - asked_at >= ACT_S:
                    return
                self._log.warning("stand-in", str(verdict))
                if verdict.how is How.FORCE:
                    self._forced_at = time.monotonic()
                reply = link.ask(("CLUSTER", "FAILOVER", verdict.how.value))[0]
        except (OSError, MalformedReply) as error:
            self._log.error("stand-in", f"the own server can't be told: {error}")
            return
        if isinstance(reply, ErrorReply):
            self._log.error("stand-in", f"the own server refuses: {reply.text}")
        self._watch.poke()

    def _say(self, text: str) -> None:
        if text != self._said:
            self._said = text
            self._log.info("stand-in", text)


# ----------------------------------------------------------------------------------------------------------------------
# A replica copies its primary, and no other server that has that one's address by now.
#
# A server knows its primary by an address, and copies whoever answers there: nobody compares node ids. When all Pods
# start again, as after a pause or a loss of power, that may be another shard's server, or the primary's with an empty
# volume. What the replica had is gone then, and it counts as fresh enough to be elected, so that a primary which comes
# later, with all the data, would follow it and lose that too. Measured: all keys of a shard lost, without a volume
# being lost.
#
# So where the node at that address isn't seen to be the primary, before the start or after the primary was lost, the
# server has a password that nobody takes. It gets the right one as soon as it would copy the right one, and goes on
# from where it was: what it has to go by for that, and for an election, stays as it is.

LOOK_S = 0.2
REST_S = 1.0
APART = "the server copies nobody until its primary is seen where it looks for it"


class Upstream:
    """Decides with what the own server signs in to its primary. `connect` gives a signed-in connection to the server at
    an address, or raises OSError; `own_server` one to the own.
    """

    def __init__(
        self,
        kept: AppliedConfig,
        watch: Watch,
        connect: Callable[[str, int], Link],
        own_server: Callable[[], Link],
        log: Log,
    ) -> None:
        self._kept = kept
        self._watch = watch
        self._connect = connect
        self._own_server = own_server
        self._own: Link | None = None
        self._log = log

    def judge(self, table: str) -> None:
        """Before each start, with the node table that the server starts with; "" for a new node. Raises OSError."""
        apart = not self._finds_primary(table)
        if apart:
            self._log.info("upstream", APART)
        self._kept.keep_apart(apart=apart)

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Look at the server until `stopping` is set."""
        while not stopping.wait(LOOK_S if self._kept.is_apart else REST_S):
            beat()
            self.look()

    def look(self) -> None:
        """Once a replica's primary is lost, have it copy nobody until that one is seen again."""
        state, apart = self._watch.state, self._kept.is_apart
        if state.serving and state.is_replica:
            with suppress(OSError, MalformedReply):
                self._own_link()
        if not state.serving or not (apart or state.misses_primary):
            return
        right = self._may_copy(state)
        # To ask may take seconds; a server that ended meanwhile is judged anew before it starts.
        if right == apart and self._watch.state.serving:
            self._keep_apart(apart=not right)

    def _finds_primary(self, table: str) -> bool:
        """Whether a server with this table copies its primary, or nobody."""
        try:
            me, others = node_table(table)
        except (ValueError, IndexError, KeyError):
            return True  # a new node, or one that doesn't start with what can't be understood, and says why
        primary = others.get(me.primary_id)
        known = primary is not None and self._is_node(primary.address, primary.port, me.primary_id)
        return known or not me.primary_id

    def _may_copy(self, state: ServerState) -> bool:
        """Whether whom it follows is its primary; a primary follows nobody, and may at any later moment."""
        facts = state.facts
        return not state.is_replica or self._is_node(
            facts.get("master_host", ""), int(facts.get("master_port") or 0), state.primary_id
        )

    def _is_node(self, address: str, port: int, node_id: str) -> bool:
        if not address:
            return False
        try:
            with self._connect(address, port) as link:
                return link.ask(("CLUSTER", "MYID"))[0] == node_id.encode()
        except (OSError, MalformedReply):
            return False

    def _keep_apart(self, *, apart: bool) -> None:
        self._kept.keep_apart(apart=apart)
        try:
            self._own_link().ask(("CONFIG", "SET", "primaryauth", self._kept.signs_in_with))
        except (OSError, MalformedReply) as error:
            self._hang_up()
            self._kept.keep_apart(apart=not apart)
            self._log.warning("upstream", f"the own server can't be told with what to sign in: {error}")
            return
        self._log.info("upstream", APART if apart else "the server may copy its primary")

    def _own_link(self) -> Link:
        """Kept: when it is needed there may be no room for another, since who loses its primary gets its clients."""
        if self._own is None or self._own.gone():
            self._hang_up()
            self._own = self._own_server()
        return self._own

    def _hang_up(self) -> None:
        if self._own is not None:
            self._own.close()
            self._own = None
