"""The startup gate of a cluster member: holds the server's start until starting is safe."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from enum import Enum
from pathlib import Path

from valkeyctl.agent.config import render
from valkeyctl.agent.config.files import replace_file
from valkeyctl.agent.datadir import NODE_TABLE, Unreadable, ceded, read_text
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.cluster_startup import Hold, Rules, Start, Told, decide, follows
from valkeyctl.agent.failover.cluster_takeover import Upstream
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.member_status import Data, Kind, MemberStatus, Server
from valkeyctl.agent.monitor import Phase, ServerState, Watch
from valkeyctl.agent.peers import Peers, RecentStatusCache, loads
from valkeyctl.agent.self_report import StatusReporter
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# What this agent promises to those who may stand in for its server: that none runs, and that none starts for a moment.
#
# Whoever was told so may act on it until `PROMISE_S` is over, whatever becomes of this agent meanwhile. So it is noted
# on the shared volume before it is told, and an agent that comes back stands by what the one before has promised.

PROMISE_S = 1.0
"""How long nothing starts after somebody was told so who may act on it; who acts is quicker (`promotion.ACT_S`)."""


class Failsafe:
    """Whether a start may be permitted; from any thread. `file` is on a volume that outlives the agent's process.

    Two things never overlap: that somebody may act on having been told that the server is held, and a start.
    """

    def __init__(self, file: Path, *, permitted: bool, now: Callable[[], float] = time.monotonic) -> None:
        """`permitted` is what was so before this process. `now` is a clock that all processes of the machine share, in
        seconds; it begins anew when the machine does.
        """
        self._file, self._now = file, now
        self._lock = threading.Lock()
        self._permitted, self._starting = permitted, False
        self._given_at = self._noted()

    @property
    def held(self) -> bool:
        """Whether no start is permitted, or about to be."""
        return not self._permitted and not self._starting

    def give(self) -> bool:
        """Promise that nothing starts for `PROMISE_S`; False where that can't be promised any more.

        Raises OSError where it can't be noted: then nothing is promised either.
        """
        with self._lock:
            if not self.held:
                return False
            now = self._now()
            replace_file(self._file, f"{now!r}\n".encode())
            self._given_at = now
            return True

    def intend(self, *, start: bool) -> bool:
        """Say what the verdict on a start is; nothing is promised from now on if it is to start. Whether it may start
        now: False while somebody may still act on an earlier promise, who is to be waited for.
        """
        with self._lock:
            self._starting = start
            return start and self._now() - self._given_at > PROMISE_S

    def permit(self) -> None:
        """A start is permitted: to be called only after `intend` said so."""
        with self._lock:
            self._permitted, self._starting = True, False

    def withdraw(self) -> None:
        """What was permitted is over: the server has ended, or asks to start anew. Idempotent."""
        with self._lock:
            self._permitted = False

    def _noted(self) -> float:
        now = self._now()
        try:
            given_at = float(self._file.read_text())
        except FileNotFoundError:
            return float("-inf")
        except (OSError, ValueError):
            return now
        # Of a time to come: noted before the machine began anew, nobody knows how long ago.
        return given_at if given_at <= now else now


# ----------------------------------------------------------------------------------------------------------------------
# Whether a server can load what is on its disk: it can't where it ended time and again before it served.
#
# A damaged log ends its server at every start, and so does a dataset that is larger than the memory. Settings that it
# refuses do too, but then it hasn't written down its process id yet, and its disk isn't the reason.

ENOUGH = 4
"""So many starts in a row have to fail. With the pauses that Kubernetes makes between them that takes a minute, as long
as somebody with newer data is waited for elsewhere (`Rules.stuck_s`).
"""


class Attempts:
    """Counts them, as long as this agent runs: one that comes back begins anew."""

    def __init__(self, written: Path) -> None:
        """`written` is the file with the server's process id."""
        self._written = written
        self._open = False
        self._failed = 0
        self._has_set_aside = False

    def permitted(self, verdict: Start) -> None:
        """A server is about to start. Raises OSError."""
        self._written.unlink(missing_ok=True)
        self._open = True
        self._has_set_aside |= verdict.without_data

    def served(self) -> None:
        """It serves."""
        self._open, self._failed = False, 0

    def asked(self) -> None:
        """The container asks for another start: the server before has ended."""
        self._failed += self._open and self._written.exists()
        self._open = False

    @property
    def in_vain(self) -> bool:
        """Whether there is no use in starting with the same files, if anybody else has the data."""
        return self._failed >= ENOUGH

    def worth(self, me: MemberStatus) -> MemberStatus:
        """The tale of a member whose server is down, as it is to be judged: a primary that can't load what it has comes
        after any copy.
        """
        return replace(me, data=Data()) if self.in_vain and me.role is Role.PRIMARY else me

    def as_copy(self, me: MemberStatus) -> MemberStatus:
        """The tale of a replica for its primary, which doesn't wait for a copy that can't be loaded."""
        return replace(me, data=Data()) if self.in_vain and me.role is Role.REPLICA else me

    def revised(self, verdict: Start, me: MemberStatus, told: Told) -> Start:
        """The verdict, but without the data on the disk where that can't be loaded and somebody serves what it should
        be: nobody may take the only copy from where its server looks for it. Once in a Pod: a server that fails after
        that too has another trouble, and what it copied each time would fill the volume.
        """
        if not self.in_vain or self._has_set_aside or not (verdict.cedes or _is_copy(me, told)):
            return verdict
        why = f"{verdict.why}; it ended {self._failed} times before it served, so its data is set aside"
        return replace(verdict, why=why, warning=True, without_data=True)


def _is_copy(me: MemberStatus, told: Told) -> bool:
    """Whether it is a replica with data whose primary serves."""
    if me.role is not Role.REPLICA or me.data.kind is Kind.NOTHING:
        return False
    return any(one.node_id == me.primary_id and one.server is Server.UP and one.entrusted for one in told.values())


# ----------------------------------------------------------------------------------------------------------------------
# Is what a stopped server left on a disk that of a former member, which the others went on without?
#
# A shard that leaves may leave a disk behind on which it says otherwise: of a member that was out of reach then. If
# that disk is kept and comes back with the shard, its server would be a node of old, with data of old, that nobody has
# a use for. So it is set aside, and the member starts as a new node. ADR 0012 tells why it is judged so. Everything
# here is pure.


class MembershipState(Enum):
    """What a member that is down is to those who run."""

    MEMBER = "it is one of them, or they all come back together"
    FORMER = "they serve all slots, its shard none of them, and nobody knows it"
    UNSURE = "not enough of them were heard"


def knows_other_shards(me: MemberStatus) -> bool:
    """Whether there is anybody who could have gone on without this member's shard."""
    return bool(me.node_id) and any(one.member is not None and one.member.shard != me.member.shard for one in me.owners)


def standing(me: MemberStatus, told: Told) -> MembershipState:
    """What the member of `me`, whose server is down, is to those that have `told` of themselves.

    Only who runs can say that it was forgotten: a table on a disk is as old as its own. Who knows it says so at once;
    who couldn't be asked has not said that it doesn't.
    Where its shard serves any slot, it has a primary there to follow, and needs no new start.
    """
    if not knows_other_shards(me):
        return MembershipState.MEMBER
    running = [tale for tale in told.values() if tale.server is Server.UP]
    if any(tale.knows_asker for tale in running):
        return MembershipState.MEMBER
    serving = [tale for tale in running if tale.role is Role.PRIMARY and tale.slots]
    if any(tale.member.shard == me.member.shard for tale in serving):
        return MembershipState.MEMBER
    nobody_knows = all(tale.knows_asker is False for tale in running)
    if nobody_knows and union(tale.slots for tale in serving) == SlotSet.all():
        return MembershipState.FORMER
    if not running and any(tale.member.shard != me.member.shard for tale in told.values()):
        return MembershipState.MEMBER
    return MembershipState.UNSURE


# ----------------------------------------------------------------------------------------------------------------------
# The gate: no server of this Pod starts before this agent permits it.
#
# The server's container asks through a `Door`. What the start guard says decides (`guard.decide`), after it was seen
# whether the disk is this member's at all (`former.standing`); the files that the server starts with are rendered right
# before it is permitted. What is to be set aside the container sets aside: it alone may write to the disk.

AT_REST_S = 1.0
ASK_AGAIN_S = 0.1
NOTICED_S = 0.02
"""Between two looks whether the end of a server was noticed."""
ASK_S = 0.5
"""How long the others' agents may take to answer."""
TOLD_S = 1.0
"""How long a tale counts, and what was judged by it: what it says of a running server may then be over."""
PROMISED = "promised"
"""The file that keeps what was promised, should this agent end."""
SET_ASIDE = "set-aside"
"""The file that names the folder on the disk into which start.sh moves what the server isn't to start with."""


class StartupGate:
    """Judges each start. `listen` is to be called with every look at the server, `run` is its thread."""

    def __init__(
        self, environment: Environment, watch: Watch, rules: Callable[[], Rules], upstream: Upstream, log: Log
    ) -> None:
        """Make the door, so that the server's container finds it. `rules` are asked for at each start."""
        self._upstream = upstream
        self._rules = rules
        self._environment = environment
        self._watch = watch
        self._log = log
        self._door = IpcChannel(environment.run / "start")
        # An agent that comes back finds a server that it permitted before, or one that is about to start.
        self._promise = Failsafe(environment.run / PROMISED, permitted=bool(self._door.answered()))
        self._attempts = Attempts(environment.run / render.PROCESS_FILE)
        self._seen = False
        self._died_at: int | None = None
        self._lately = RecentStatusCache[MemberStatus](loads)
        self._verdict = ""
        self.holding_since: float | None = None

    @property
    def held(self) -> bool:
        """Whether no server runs and none may start before this gate permits it."""
        return self._promise.held

    @property
    def waits_for(self) -> str:
        """Why a start that is asked for isn't permitted yet; "" when none is."""
        return self._verdict if self.holding_since is not None else ""

    def promise(self, me: MemberStatus, asker: MemberStatus) -> MemberStatus:
        """The own tale as it may be told to a member that asks. One that may stand in for this one can rely for a
        moment on being told that this one is held; so that is noted before, and not told where it is over by now.
        """
        # Who doesn't say which node it is may be a replica whose agent has nothing to go by yet.
        may_act = asker.running and (follows(asker, me.node_id) or not asker.node_id)
        if not me.held or not may_act:
            return self._attempts.as_copy(me)
        try:
            if self._promise.give():
                return self._attempts.worth(me)
        except OSError as error:
            self._log.error("gate", f"a promise can't be noted, and isn't given: {error}")
        return replace(me, held=False, server=Server.LOADING)

    def listen(self, state: ServerState) -> None:
        """Notice the end of the server: what was permitted is over then."""
        if state.serving:
            self._attempts.served()
        if state.phase is not Phase.DOWN:
            self._seen = True
        elif self._seen:
            self._seen = False
            self._promise.withdraw()
            self._door.take_back()
            self._died_at = state.number
            self._door.knock()

    def run(
        self, telling: StatusReporter, peers: Peers[MemberStatus], stopping: threading.Event, beat: Callable[[], None]
    ) -> None:
        """Judge what is asked until `stopping` is set."""
        while not stopping.is_set():
            beat()
            self._spread(telling, peers)
            token = self._door.asked()
            if token:
                self._judge(token, telling, peers, stopping, beat)
                continue
            if not self.held and self._watch.state.phase is Phase.DOWN:
                self._door.ring()  # the last ring may have been lost with an agent that ended
            self._door.wait(AT_REST_S)

    def _spread(self, telling: StatusReporter, peers: Peers[MemberStatus]) -> None:
        """When its server has died, tell the members with copies of its data at once, so that one can stand in."""
        died_at, self._died_at = self._died_at, None
        if died_at is None:
            return
        self._watch.wait(died_at - 1, 1.0)  # until everybody sees the state that was noticed first here
        me = telling.or_nothing()
        if me.role is Role.PRIMARY and me.entrusted:
            peers.ask([one.member for one in me.followers if one.member], ASK_S)

    def _judge(
        self,
        token: str,
        telling: StatusReporter,
        peers: Peers[MemberStatus],
        stopping: threading.Event,
        beat: Callable[[], None],
    ) -> None:
        """Stay with one request until it is answered, or another one has taken its place."""
        self._promise.withdraw()
        self._attempts.asked()
        self._verdict = ""
        asked_at = self.holding_since = time.monotonic()
        heard: dict[Member, tuple[float, MemberStatus]] = {}
        while not stopping.is_set() and self._door.asked() == token:
            beat()
            if self._watch.state.phase is not Phase.DOWN:
                # Whoever asks is the container's only process: the server before it has ended, and that is about to be
                # noticed. What is known of that one as long as it ran is no base to judge by.
                self._watch.poke()
                self._door.wait(NOTICED_S)
                continue
            self._spread(telling, peers)
            began_at = time.monotonic()
            verdict = self._verdict_on(telling, peers, heard, began_at - asked_at)
            self._say(verdict)
            # From here on the others are told that it may start any moment. Who was promised otherwise just before may
            # still act on it, so that is waited for, and judged anew; so is what took so long that it may be over.
            may_start = self._promise.intend(start=isinstance(verdict, Start))
            if isinstance(verdict, Start) and may_start and time.monotonic() - began_at <= TOLD_S:
                self._permit(token, verdict)
            else:
                self._door.wait(ASK_AGAIN_S)
        self._promise.intend(start=False)
        self.holding_since = None

    def _verdict_on(
        self,
        telling: StatusReporter,
        peers: Peers[MemberStatus],
        heard: dict[Member, tuple[float, MemberStatus]],
        waited_s: float,
    ) -> Start | Hold:
        rules = self._rules()
        try:
            me = self._attempts.worth(telling.now())
        except (OSError, Unreadable) as error:
            # That is no empty disk: it may tell at the next look.
            why = f"its disk tells nothing ({error})"
            if waited_s < rules.disk_s:
                return Hold(why, rules.disk_s)
            return Start(f"{why}, and its own server will say why")
        told = self._hear(me, peers, heard)
        with_silent = self._lately.added_to(told)
        found = standing(me, told)
        if found is MembershipState.FORMER:
            return Start("what is on its disk is a former member's and is set aside", warning=True, anew=True)
        verdict = decide(me, told, waited_s, rules=rules)
        if isinstance(verdict, Start) and not verdict.cedes and len(with_silent) > len(told):
            awaited = decide(me, with_silent, waited_s, rules=rules)
            verdict = awaited if isinstance(awaited, Hold) else verdict
        if found is MembershipState.UNSURE and isinstance(verdict, Start) and waited_s < rules.former_s:
            return Hold("nobody has told yet that it is one of the cluster", rules.former_s)
        return self._attempts.revised(verdict, me, told) if isinstance(verdict, Start) else verdict

    def _hear(
        self, me: MemberStatus, peers: Peers[MemberStatus], heard: dict[Member, tuple[float, MemberStatus]]
    ) -> Mapping[Member, MemberStatus]:
        """What the others tell, primaries of other shards too: they know of newer owners of its slots, and whether it
        is one of the cluster still. Those newer owners are asked as well, also where its own disk doesn't know them.
        """
        alone = me.role is Role.REPLICA or not me.entrusted
        if alone and not knows_other_shards(me) and not self._attempts.in_vain:
            return {}
        asked_at = time.monotonic()
        mates = {one.member for one in me.followers}
        told_of = {one.member for _, tale in heard.values() for one in tale.claims if one.slots & me.slots}
        others = {one.member for one in me.owners} | told_of - {me.member}
        stale = {one for one in others if one and asked_at - heard.get(one, (float("-inf"),))[0] > TOLD_S / 2}
        for member, tale in peers.ask([member for member in mates | stale if member], ASK_S).items():
            heard[member] = (asked_at, tale)
        now = time.monotonic()
        return {member: tale for member, (at, tale) in heard.items() if now - at <= TOLD_S}

    def _permit(self, token: str, verdict: Start) -> None:
        try:
            self._have_set_aside(verdict)
            self._upstream.judge("" if verdict.anew else self._table(verdict))
            render.write(self._environment)
            self._attempts.permitted(verdict)
        except (render.NotRendered, OSError) as error:
            # The server's container ends with this as its last line: it then stands in the Pod's status.
            self._log.error("gate", f"the server can't start: {error}")
            self._door.answer(token, str(error))
        else:
            self._promise.permit()
            self._door.answer(token)
            self._watch.poke()

    def _have_set_aside(self, verdict: Start) -> None:
        """Tell the container what to do with what is on the disk. A folder each time: nothing takes another's place."""
        file = self._environment.run / SET_ASIDE
        if not verdict.anew and not verdict.without_data:
            file.unlink(missing_ok=True)
            return
        folder = f"set-aside-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
        replace_file(file, f"{folder}\n".encode())
        whose = "of the former member" if verdict.anew else "that its server can't load"
        self._log.warning("gate", f"the node table and the data {whose} go to {folder} on its volume")

    def _table(self, verdict: Start) -> str:
        """The node table that the server starts with; another one than that on its disk is given to the container."""
        file = self._environment.run / NODE_TABLE
        data = self._environment.data
        table = ceded(data, verdict.heir_id) if verdict.cedes else read_text(data / NODE_TABLE)
        if verdict.cedes or verdict.without_data:
            replace_file(file, table.encode())
        else:
            file.unlink(missing_ok=True)
        return table

    def _say(self, verdict: Start | Hold) -> None:
        """What is waited for is told once."""
        if str(verdict) != self._verdict:
            self._verdict = str(verdict)
            say = self._log.warning if isinstance(verdict, Start) and verdict.warning else self._log.info
            say("gate", self._verdict)
