"""Queries to the Sentinels: their addresses, the primary that they report, and stuck failovers."""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.agent.client import Command, ErrorReply, Link, MalformedReply, Reply, Secure, connected
from valkeyctl.agent.env import Log
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.sentinel.model import OPERATOR, is_refused, majority, named_by

# ----------------------------------------------------------------------------------------------------------------------
# Where the Sentinels are, also while DNS doesn't say: it may be away just when a node is lost, and they are needed.


class SentinelAddresses:
    """The address of each host as it was found last. For any thread."""

    def __init__(self, secure: Callable[[str], Secure | None] = lambda _: None) -> None:
        """Nothing is known yet. `secure`: how to make sure of who answers as a host, None where it's in plaintext."""
        self.secure = secure
        self._found: dict[str, str] = {}
        self._looking: set[str] = set()

    def of(self, host: str) -> str:
        """Its address: at once where it is known, otherwise as soon as DNS answers. Raises OSError."""
        return self._found.get(host) or self._look(host)

    def doubt(self, host: str) -> None:
        """Look again, since nobody who belongs there answered. What was found before holds until something else is."""
        if host in self._looking or host not in self._found:
            return  # DNS may take very long, and more questions don't help
        self._looking.add(host)
        try:
            with contextlib.suppress(OSError):
                self._look(host)
        finally:
            self._looking.discard(host)

    def _look(self, host: str) -> str:
        address = str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
        self._found[host] = address
        return address


# ----------------------------------------------------------------------------------------------------------------------
# Queries to the Sentinels for the current primary. The server's start waits for the result.

ANSWER_S = 1.0
"""How long one Sentinel may take."""
_UNKNOWN_NAME = "No such master"


@dataclass(frozen=True)
class SentinelReply:
    """What one Sentinel says. `named` is whom it calls the primary, None where it doesn't know the name.

    `epoch` tells which of two Sentinels that name different servers knows the newer configuration. `failing_over`: it
    leads a failover now; `down`: it calls the primary down; `agreed`: so many others do that a failover is due;
    `silent_s`: for how long it hasn't answered this one.
    `refused`: where it takes a replica or another Sentinel to be, it is answered with errors alone.
    `runs` are the servers that it asks: the host, the run that it was told last, and how many milliseconds ago.
    `others` is how many other Sentinels it knows. `id` is its own.
    """

    sentinel: Address
    named: Address | None = None
    epoch: int = 0
    failing_over: bool = False
    down: bool = False
    agreed: bool = False
    silent_s: float = 0.0
    refused: bool = False
    runs: tuple[tuple[str, str, int], ...] = ()
    others: int = 0
    id: str = ""


@dataclass(frozen=True)
class SentinelQuorum:
    """What those said that answered. `size` is how many Sentinels are declared, 0 where that isn't known."""

    words: tuple[SentinelReply, ...] = ()
    size: int = 0

    @cached_property
    def naming(self) -> tuple[SentinelReply, ...]:
        """Those that know the name."""
        return tuple(word for word in self.words if word.named is not None)

    @property
    def is_sure(self) -> bool:
        """Whether so many know the name that no newer configuration can have been voted for without one of them."""
        size = self.size or 1 + max((word.others for word in self.words), default=0)
        return len(self.naming) >= majority(size)

    @property
    def is_blank(self) -> bool:
        """Whether nobody knows the name of most who answer, as where all lost what they knew: nobody can be elected."""
        return not self.naming and 0 < majority(self.size) <= len(self.words) and self.size > 0

    @property
    def epoch(self) -> int:
        """That of the newest configuration."""
        return max((word.epoch for word in self.naming), default=0)

    @cached_property
    def named(self) -> Address | None:
        """Whom the newest configuration names; None where nobody names one, or two of the same age differ.

        Who leads a failover has its epoch first. Should it name the former primary with that still, as where it was
        done between two of its answers, the others count.
        """
        latest = [word for word in self.naming if word.epoch == self.epoch]
        named = {word.named for word in latest if not word.failing_over} or {word.named for word in latest}
        return named.pop() if len(named) == 1 else None

    @property
    def failing_over(self) -> bool:
        """Whether a failover is under way."""
        return any(word.failing_over for word in self.words)

    @property
    def silent_s(self) -> float:
        """For how long the primary hasn't answered the Sentinel that has waited longest."""
        return max((word.silent_s for word in self.naming), default=0.0)

    @property
    def calls_it_down(self) -> bool:
        """Whether any Sentinel calls the primary down."""
        return any(word.down for word in self.words)


def ask(
    sentinels: Sequence[Address],
    name: str,
    passwords: Sequence[bytes],
    places: SentinelAddresses,
    *,
    size: int = 0,
    timeout_s: float = ANSWER_S,
) -> SentinelQuorum:
    """Ask all at once what they monitor under a name; who doesn't answer in time isn't in it. Never raises.

    `passwords`: any of which a Sentinel may take.
    """
    answers: queue.SimpleQueue[SentinelReply | None] = queue.SimpleQueue()

    def talk(at: Address) -> None:
        word = None
        with contextlib.suppress(OSError, MalformedReply, ValueError, KeyError):
            word = _ask(at, name, passwords, places, timeout_s)
        answers.put(word)
        if word is None:
            places.doubt(at.host)

    for at in sentinels:
        # Names may take long to be found where DNS is away: then the thread is left to itself.
        threading.Thread(target=talk, args=(at,), name="ask a Sentinel", daemon=True).start()
    deadline, words = time.monotonic() + timeout_s, dict[str, SentinelReply]()
    for _ in sentinels:
        try:
            word = answers.get(timeout=max(0.0, deadline - time.monotonic()))
        except queue.Empty:
            break
        if word is not None:
            # One that has another's former address is still one.
            words[word.id] = word
    return SentinelQuorum(tuple(sorted(words.values(), key=lambda word: str(word.sentinel))), size)


def signed_in(at: Address, passwords: Sequence[bytes], places: SentinelAddresses, timeout_s: float = ANSWER_S) -> Link:
    """Connect to a Sentinel as its operator. Raises MalformedReply or OSError (PermissionError if AUTH fails)."""
    where = (places.of(at.host), at.port)
    return connected(*where, passwords, timeout_s, user=OPERATOR, secure=places.secure(at.host))


def _ask(
    at: Address, name: str, passwords: Sequence[bytes], places: SentinelAddresses, timeout_s: float
) -> SentinelReply | None:
    with signed_in(at, passwords, places, timeout_s) as link:
        asked = ("MASTER", "REPLICAS", "SENTINELS")
        own_id, told, *known = link.ask(("SENTINEL", "MYID"), *(("SENTINEL", what, name) for what in asked))
    if not isinstance(own_id, bytes):
        return None
    if isinstance(told, ErrorReply):
        return SentinelReply(at, id=own_id.decode()) if _UNKNOWN_NAME in told.text else None
    fields = _pairs(told)
    replicas, others = ([_pairs(one) for one in those] if isinstance(those, list) else [] for those in known)
    flags, named = set(fields["flags"].split(",")), named_by(fields, replicas)
    return SentinelReply(
        at,
        Address(named["ip"], int(named["port"])),
        int(fields["config-epoch"]),
        failing_over="failover_in_progress" in flags,
        down=bool(flags & {"s_down", "o_down"}),
        agreed="o_down" in flags,
        silent_s=int(fields.get("last-ok-ping-reply", "0")) / 1000,
        refused=any(is_refused(one) for one in (*replicas, *others)),
        runs=tuple((one["ip"], one["runid"], int(one.get("info-refresh", "0"))) for one in (fields, *replicas)),
        others=int(fields.get("num-other-sentinels", "0")),
        id=own_id.decode(),
    )


def _pairs(told: Reply) -> dict[str, str]:
    if not isinstance(told, list):
        raise MalformedReply("a reply of another kind than was asked for")
    texts = [part.decode(errors="replace") if isinstance(part, bytes) else str(part) for part in told]
    return dict(zip(texts[::2], texts[1::2], strict=True))


# ----------------------------------------------------------------------------------------------------------------------
# Sentinels give up a failover only after `failoverTimeout`, and try again after twice that. Both is asked for sooner.
#
# It matters where all servers die at once. Then a Sentinel may choose a replica that dies in the same moment, and wait
# for it, while the primary is back and mustn't start. Or it finds nobody who runs, and the replicas come a moment
# later. Whether to fail over, and to whom, stays the Sentinels' own to decide.

HOPELESS_S = 2.0
"""So long nobody has run who could take the role: one that was promoted just before it died would have told."""
SHORT_MS = 1500
"""The `failover-timeout` that ends a failover which began `HOPELESS_S` ago. Until twice this has passed none begins
anew, which is time enough to set it back.
"""
NOTICED_S = 0.3
"""A Sentinel looks at its failover ten times a second."""
OVERDUE_S = 5.0
"""A primary that enough Sentinels call down is failed over within two seconds, where they try."""

SignedIn = Callable[[Address], AbstractContextManager[Link]]
"""A connection to one Sentinel that is signed in as its operator. Raises OSError or MalformedReply."""


class Failovers:
    """What one agent tells the Sentinels of their failovers. Each method is for one thread."""

    def __init__(self, signed_in: SignedIn, log: Log, now: Callable[[], float] = time.monotonic) -> None:
        """Nothing was seen yet."""
        self._signed_in = signed_in
        self._log = log
        self._now = now
        self._hopeless_since: float | None = None
        self._overdue_since: float | None = None

    def end(self, name: str, found: SentinelQuorum, timeout_ms: int, *, hopeless: bool) -> None:
        """Have a failover of the primary `name` given up once it was `hopeless` for a while; `timeout_ms` is what is
        declared. To be called with each look. Never raises.
        """
        self._hopeless_since = (self._hopeless_since or self._now()) if hopeless else None
        if self._hopeless_since is None or self._now() - self._hopeless_since < HOPELESS_S:
            return
        self._hopeless_since = None
        for at in (word.sentinel for word in found.words if word.failing_over):
            setting = ("SENTINEL", "SET", name, "failover-timeout")
            self._tell(at, "nobody runs whom it could promote", (*setting, SHORT_MS), (*setting, timeout_ms))

    def begin(self, name: str, found: SentinelQuorum, may: Callable[[], bool]) -> None:
        """Have one begun that is overdue: for a replica whose primary is down. To be called with each look.

        `may` is asked right before. Sentinels go on calling a primary down until their next ping, and know nothing of
        what is on its disk. Never raises.
        """
        agreed = [word.sentinel for word in found.naming if word.agreed]
        due = bool(agreed) and found.is_sure and not found.failing_over
        self._overdue_since = (self._overdue_since or self._now()) if due else None
        if self._overdue_since is None or self._now() - self._overdue_since < OVERDUE_S:
            return
        self._overdue_since = None
        if not may():
            return
        self._tell(agreed[0], "the primary is down, and nobody fails over", ("SENTINEL", "FAILOVER", name))

    def forget(self) -> None:
        """There is a primary again."""
        self._overdue_since = None

    def _tell(self, at: Address, why: str, *commands: Command) -> None:
        """Tell one Sentinel one thing after the other, with time to act on each."""
        self._log.info("sentinels", f"{why}; {at} is told {' '.join(map(str, commands[0]))}")
        try:
            with self._signed_in(at) as link:
                for number, command in enumerate(commands):
                    if number:
                        time.sleep(NOTICED_S)
                    reply = link.ask(command)[0]
                    if isinstance(reply, ErrorReply):
                        self._log.warning("sentinels", f"{at} refuses: {reply.text}")
        except (OSError, MalformedReply) as error:
            self._log.warning("sentinels", f"{at} can't be told: {error}")
