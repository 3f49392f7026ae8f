"""The Sentinel failover mode: the local server follows the primary that the Sentinels report."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from valkeyctl.agent.client import Command, ErrorReply, Link, MalformedReply
from valkeyctl.agent.config.acl import with_former
from valkeyctl.agent.config.render import NOBODY
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover import sentinel_client
from valkeyctl.agent.failover.base import StartAs, Told, Wait
from valkeyctl.agent.failover.sentinel_client import Failovers, SentinelAddresses, SentinelQuorum
from valkeyctl.agent.failover.sentinel_rules import StartupState, is_hopeless, may_replace, start_as
from valkeyctl.agent.monitor import Watch
from valkeyctl.agent.peers import Peers, RecentStatusCache, loads, secure
from valkeyctl.agent.replication.desired_state import DesiredStateCache
from valkeyctl.agent.replication.member_status import (
    DatasetState,
    ReplicationMemberStatus,
    ReplicationStatusReporter,
    of_dataset,
)
from valkeyctl.agent.replication.prestop import in_sync
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.sentinel.model import DEFAULT_PRIORITY, asks_another
from valkeyctl.kube.desired_state import DeclaredSentinels

# A dataset whose primary the Sentinels decide: what they say is asked for whenever it may have changed.
#
# At rest only the primary's agent asks them, now and then. A server that waits for their word follows it as soon as it
# comes, so that it needn't wait until a Sentinel notices. So does a primary that was replaced while it didn't run, or
# wasn't reached: Sentinels let it take writes beside its successor for some 10 s.

PRIORITY = "replica-priority"
SOON_S, LATER_S = 0.2, 2.0
"""Between two questions while something changes: at first, and when it has gone on for `LONG_S`."""
LONG_S = 20.0
CHECK_S = 10.0
"""Between two questions by the primary's agent while all is well."""
TOLD_S = 1.0
"""How long an answer counts for a server that asks to start."""
ASK_S = 0.5
FAVOUR_S = 30.0
"""For so long another replica may be preferred for a handover; whoever began one and left it there is gone."""
OLD_S = 30.0
"""How long a word counts that nobody has confirmed since."""


@dataclass(frozen=True)
class Parts:
    """What it goes by: who this is, its server, the other agents, and what is declared."""

    environment: Environment
    watch: Watch
    telling: ReplicationStatusReporter
    peers: Peers[ReplicationMemberStatus]
    known: DesiredStateCache
    log: Log
    own_server: Callable[[], Link]


class SentinelMode:
    """See the module; a `Decider`."""

    def __init__(self, parts: Parts, hand_over: Callable[[float], str]) -> None:
        """`hand_over` has the role go to the best replica, and waits until the Sentinels know."""
        self._parts = parts
        self._hand_over = hand_over
        self._lock = threading.Lock()
        self._places = SentinelAddresses(lambda host: secure(parts.environment, host))
        self._council = SentinelQuorum()
        self._failovers = Failovers(self._signed_in, parts.log)
        self._asked_at = self._asked_from = float("-inf")
        """When the Sentinels' last word had come, and when it was asked for."""
        self._since: float | None = None
        self._leaderless_since: float | None = None
        self._passed_over_since: float | None = None
        self._lately = RecentStatusCache[ReplicationMemberStatus](loads)
        self._said = ""
        self._led_by: int | None = None
        self._mounted: tuple[bytes, ...] = ()
        self.troubles: tuple[str, ...] = ()
        """What is wrong with the Sentinels, as the primary's agent has seen it last; empty at the others."""

    @property
    def primary(self) -> Member | None:
        """Whom the newest configuration names, where most Sentinels were heard: not long ago, unless it still fits.

        But the own server, where that one follows it: it has given its role away, as in a planned handover. The
        Sentinels notice within a second, and clients needn't wait for that.
        """
        named = self._named(self._council)
        if named is None or not self._council.is_sure:
            return None
        live, own = of_dataset(self._parts.watch.state), self._parts.environment.member
        if live is not None and named != own and named in in_sync(live, self._parts.known.member_at):
            return own
        if live is not None and live.is_primary and self._was_away(live):
            return None
        fits = live is not None and self._fits(live, named)
        return named if fits or time.monotonic() - self._asked_at < OLD_S else None

    def confirms(self, since: float) -> bool:
        """See `Decider.confirms`. Asks the Sentinels, unless their last word was asked for after that."""
        own = self._parts.environment.member
        if self.primary != own:
            return False
        with self._lock:
            found, asked_from = self._council, self._asked_from
        if asked_from < since:
            found = self.ask()
        named = self._parts.known.named_by(found)
        if named is None or named == own:
            return named == own
        # It has given its role away, if it says so itself: a server that was frozen lists replicas that have left it.
        told = self._parts.peers.ask([named], ASK_S).get(named)
        return told is not None and told.linked and told.upstream == own

    @property
    def decides(self) -> bool:
        """Whether it is the Sentinels' to say who the primary is, also while they aren't heard; not, where all that
        they knew is lost. Asks them, unless it has just done so.
        """
        found = self._council if time.monotonic() - self._asked_at < TOLD_S else self.ask()
        return not found.is_blank

    def ask(self, *, by_any: bool = True) -> SentinelQuorum:
        """Ask the Sentinels now; `by_any` password, also the former: they get a changed one from the next `up` only."""
        told = self._watched
        addresses = self._parts.environment.sentinels if told is None else told.sentinels
        size = 0 if told is None else len(told.sentinels)
        passwords = self._passwords()
        began_at = time.monotonic()
        found = sentinel_client.ask(
            addresses, self._name, passwords if by_any else passwords[:1], self._places, size=size
        )
        with self._lock:
            self._council, self._asked_at, self._asked_from = found, time.monotonic(), began_at
        return found

    def all_answer(self) -> bool:
        """Whether every declared Sentinel answers now, and so takes the password that is mounted here."""
        found = self.ask(by_any=False)
        return found.size > 0 and len(found.words) == found.size

    def start_as(self, me: ReplicationMemberStatus, told: Told, waited_s: float) -> StartAs | Wait:
        """See `sentinel_rules`."""
        situation = self._situation(me, told, waited_s, self.ask())
        if self._watched is not None:
            timeout_ms = self._watched.failover_timeout_ms
            self._failovers.end(self._name, situation.council, timeout_ms, hopeless=is_hopeless(situation))
        return start_as(situation)

    def hand_over(self, deadline: float) -> str:
        """See `Decider.hand_over`."""
        return self._hand_over(deadline)

    def rest(self) -> None:
        """See `Decider.rest`. Nothing ends a primary here."""

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Ask whenever their word may have changed, and have the own server follow it, until `stopping` is set."""
        number, pause_s = -1, SOON_S
        while not stopping.is_set():
            beat()
            state = self._parts.watch.wait(after=number, timeout_s=pause_s)
            number = state.number
            live = of_dataset(state)
            if live is None:
                self._since = self._leaderless_since = None
                pause_s = LATER_S
                continue
            pause_s = self._step_as_primary(live) if live.is_primary else self._step_as_replica(live)
            if stopping.wait(min(pause_s, SOON_S)):
                return

    def _step_as_replica(self, live: DatasetState) -> float:
        """One look by an agent whose server isn't the primary; how long until the next one."""
        self.troubles = ()
        if live.linked or not live.is_candidate:
            self._led_by = None
        if live.linked and not live.is_candidate:
            self._stand("it has copied its primary")
        elif self._led_by is not None:
            # Sentinels would promote it with its old data, were its successor lost before it has copied that.
            self._tell("it was the primary, and has yet to copy its successor", ("CONFIG", "SET", PRIORITY, 0))
        elif self._is_passed_over(live):
            self._stand("the handover for which another one was preferred is over")
        if self._is_settled(live):
            self._since = self._leaderless_since = None
            self._failovers.forget()
            return LATER_S
        self._since = self._since or time.monotonic()
        found = self._ask_after(SOON_S)
        if found is not None:
            self._follow(live, found, self._waited_s)
        return SOON_S

    def _step_as_primary(self, live: DatasetState) -> float:
        """The same by the primary's agent."""
        epoch = self._council.epoch  # before it is judged: another thread may hear of a newer one at any time
        settled = self._is_settled(live)
        at_rest = settled and not self._misses_replicas(live)
        self._since = None if at_rest else self._since or time.monotonic()
        if settled:
            self._failovers.forget()
            self._led_by = epoch
        found = self._ask_after(CHECK_S if at_rest else TOLD_S if settled else SOON_S)
        if found is not None:
            if settled:
                self._check(found)
            self._give_way(found)
        return LATER_S if at_rest else SOON_S

    @property
    def _waited_s(self) -> float:
        """For how long something has been changing."""
        return 0.0 if self._since is None else time.monotonic() - self._since

    def _ask_after(self, pause_s: float) -> SentinelQuorum | None:
        """Ask the Sentinels, if they were asked so long ago; None if not."""
        due_s = pause_s if self._waited_s < LONG_S else LATER_S
        return self.ask() if time.monotonic() - self._asked_at >= due_s else None

    def _is_settled(self, live: DatasetState) -> bool:
        """Whether the own server does what the Sentinels last said."""
        named = self._named(self._council)
        return self._council.is_sure and named is not None and self._fits(live, named)

    def _was_away(self, live: DatasetState) -> bool:
        """Whether the own server has answered only since the Sentinels were last asked: it may have been replaced."""
        return self._asked_at < live.since

    def _misses_replicas(self, live: DatasetState) -> bool:
        """Whether not all others follow the own server, a primary: it may have been replaced."""
        return len(in_sync(live, self._parts.known.member_at)) < len(self._parts.known.others)

    def _fits(self, live: DatasetState, named: Member) -> bool:
        if live.is_primary:
            return named == self._parts.environment.member and not self._was_away(live)
        above = live.upstream
        return live.linked and above is not None and self._parts.known.member_at(above.host) == named

    def _follow(self, live: DatasetState, found: SentinelQuorum, waited_s: float) -> None:
        """Have a server that isn't the primary, and follows nobody who is, do what the Sentinels say."""
        if live.linked:
            return
        if live.is_candidate:
            self._failovers.begin(self._name, found, lambda: self._may_replace(found))
        elif self._may_replace(found):
            self._stand("its primary is away, and nobody is known to have more")
        if not found.is_sure or found.failing_over:
            return
        place, above = self._parts.environment, live.upstream
        named = self._named(found)
        if named is None or above is None:
            return
        if named != place.member:
            if self._parts.known.member_at(above.host) != named:
                self._replicate(named, f"the Sentinels name {named}")
            return
        if above != NOBODY:
            # It follows a member, by somebody's word that the Sentinels have just outdated, or will.
            return
        verdict, with_silent = (start_as(situation) for situation in self._asked(found, waited_s))
        if isinstance(verdict, StartAs) and verdict.writable:
            verdict = with_silent
        if isinstance(verdict, StartAs) and verdict.writable:
            self._tell(verdict.why, ("REPLICAOF", "NO", "ONE"), warning=verdict.warning)
        else:
            self._say(f"it stays a replica of nobody: {verdict.why}")

    def _may_replace(self, found: SentinelQuorum) -> bool:
        """See `sentinel_rules`."""
        situations, now = self._asked(found, 0.0), time.monotonic()
        if any(tale.is_primary for tale in situations[0].told.values()):
            self._leaderless_since = None
        else:
            self._leaderless_since = self._leaderless_since or now
        waited_s = now - (self._leaderless_since or now)
        return all(may_replace(replace(situation, waited_s=waited_s)) for situation in situations)

    def _is_passed_over(self, live: DatasetState) -> bool:
        """Whether Sentinels have preferred another one for longer than a handover takes: they would promote that also
        where it has less.
        """
        if live.priority in (0, DEFAULT_PRIORITY):
            self._passed_over_since = None
            return False
        now = time.monotonic()
        self._passed_over_since = self._passed_over_since or now
        return now - self._passed_over_since > FAVOUR_S

    def _stand(self, why: str) -> None:
        """Have the Sentinels take the own server, a replica, for one that they may promote."""
        self._tell(f"it may be promoted: {why}", ("CONFIG", "SET", PRIORITY, DEFAULT_PRIORITY))

    def _give_way(self, found: SentinelQuorum) -> None:
        """Have the own server, a primary, follow its successor.

        Only by a newer configuration than the one that it was the primary by, and where the successor is a primary: who
        was promoted past the Sentinels may hear an older word.
        """
        named = self._named(found)
        if not found.is_sure or named is None or self._led_by is None or found.epoch <= self._led_by:
            return
        told = self._parts.peers.ask([named], ASK_S)
        if named in told and told[named].is_primary:
            self._replicate(named, f"the Sentinels have made {named} the primary")

    def _replicate(self, named: Member, why: str) -> None:
        place = self._parts.environment
        self._tell(why, ("REPLICAOF", place.host_of(named), place.client_port))

    def _asked(self, found: SentinelQuorum, waited_s: float) -> tuple[StartupState, StartupState]:
        """What the own server, which runs, and the other agents say now; and the same with the last word of those who
        are silent and were loading a moment ago.
        """
        told = self._parts.peers.ask(self._parts.known.others, ASK_S)
        now = self._situation(self._parts.telling.or_nothing(), told, waited_s, found)
        return now, replace(now, told=self._lately.added_to(told))

    def _situation(
        self, me: ReplicationMemberStatus, told: Told, waited_s: float, found: SentinelQuorum
    ) -> StartupState:
        declared = self._parts.known.declared
        watched = {} if self._watched is None else {"down_after_s": self._watched.down_after_ms / 1000}
        return StartupState(
            me,
            told,
            found,
            self._named(found),
            self._parts.known.members,
            formed=declared is not None and declared.formed,
            persistent=declared is not None and declared.persistent,
            waited_s=waited_s,
            **watched,
        )

    @property
    def _watched(self) -> DeclaredSentinels | None:
        declared = self._parts.known.declared
        return None if declared is None else declared.sentinels

    @property
    def _name(self) -> str:
        """Under which they monitor the primary."""
        told = self._watched
        return self._parts.environment.sentinel_name if told is None else told.name

    def _passwords(self) -> tuple[bytes, ...]:
        """The mounted password, and those that were mounted before."""
        with suppress(OSError):
            mounted = self._parts.environment.sentinel_secret.read_bytes()
            with self._lock:
                self._mounted = with_former(mounted, self._mounted)
        return self._mounted

    def _signed_in(self, at: Address) -> Link:
        return sentinel_client.signed_in(at, self._passwords(), self._places)

    def _named(self, found: SentinelQuorum) -> Member | None:
        return None if found.named is None else self._parts.known.member_at(found.named.host)

    def _check(self, found: SentinelQuorum) -> None:
        self.troubles = tuple(self._find_troubles(found)) or tuple(self._find_mistaken(found))

    def _find_troubles(self, found: SentinelQuorum) -> Iterator[str]:
        place, declared = self._parts.environment, self._parts.known.declared
        if declared is None or declared.sentinels is None:
            return
        heard = {word.sentinel: word for word in found.words}
        for at in declared.sentinels.sentinels:
            word = heard.get(at)
            if word is None:
                yield f"the Sentinel {at} does not answer"
            elif word.named is None:
                yield f"the Sentinel {at} does not monitor it"
            elif self._parts.known.member_at(word.named.host) != place.member:
                yield f"the Sentinel {at} monitors {word.named}"
            elif word.others != len(declared.sentinels.sentinels) - 1:
                yield f"the Sentinel {at} knows {word.others} others"
            elif word.refused:
                yield f"the Sentinel {at} is refused by a replica or another Sentinel"

    def _find_mistaken(self, found: SentinelQuorum) -> Iterator[str]:
        """Sentinels that are well, and ask another server in the place of one."""
        own = self._parts.telling.or_nothing()
        told = {**self._parts.peers.ask(self._parts.known.others, ASK_S), own.member: own}
        for word in found.words:
            for host, run_id, told_ms in word.runs:
                tale = None if (member := self._parts.known.member_at(host)) is None else told.get(member)
                if tale is not None and tale.running and asks_another(run_id, told_ms, tale.run_id, tale.uptime_s):
                    yield f"the Sentinel {word.sentinel} asks another server than {tale.member}"

    def _tell(self, why: str, command: Command, *, warning: bool = False) -> None:
        what = " ".join(map(str, command))
        (self._parts.log.warning if warning else self._parts.log.info)("sentinels", f"{why}: {what}")
        try:
            with self._parts.own_server() as link:
                reply = link.ask(command)[0]
        except (OSError, MalformedReply) as error:
            self._parts.log.warning("sentinels", f"the own server can't be told: {error}")
            return
        if isinstance(reply, ErrorReply):
            self._parts.log.error("sentinels", f"the own server refuses: {reply.text}")
        self._parts.watch.poke()

    def _say(self, text: str) -> None:
        if text != self._said:
            self._said = text
            self._parts.log.info("sentinels", text)
