"""Queries to the Sentinels for the current primary. The server's start waits for the result."""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.agent.client import ErrorReply, Link, Nonsense, Reply, connected
from valkeyctl.agent.dataset.places import Places
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.sentinel.model import majority
from valkeyctl.dataplane.sentinel.named import named_by
from valkeyctl.dataplane.sentinel.refusal import is_refused
from valkeyctl.dataplane.sentinel.rights import OPERATOR

ANSWER_S = 1.0
"""How long one Sentinel may take."""
_UNKNOWN_NAME = "No such master"


@dataclass(frozen=True)
class Word:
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
class Council:
    """What those said that answered. `size` is how many Sentinels are declared, 0 where that isn't known."""

    words: tuple[Word, ...] = ()
    size: int = 0

    @cached_property
    def naming(self) -> tuple[Word, ...]:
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
    places: Places,
    *,
    size: int = 0,
    timeout_s: float = ANSWER_S,
) -> Council:
    """Ask all at once what they monitor under a name; who doesn't answer in time isn't in it. Never raises.

    `passwords`: any of which a Sentinel may take.
    """
    answers: queue.SimpleQueue[Word | None] = queue.SimpleQueue()

    def talk(at: Address) -> None:
        word = None
        with contextlib.suppress(OSError, Nonsense, ValueError, KeyError):
            word = _ask(at, name, passwords, places, timeout_s)
        answers.put(word)
        if word is None:
            places.doubt(at.host)

    for at in sentinels:
        # Names may take long to be found where DNS is away: then the thread is left to itself.
        threading.Thread(target=talk, args=(at,), name="ask a Sentinel", daemon=True).start()
    deadline, words = time.monotonic() + timeout_s, dict[str, Word]()
    for _ in sentinels:
        try:
            word = answers.get(timeout=max(0.0, deadline - time.monotonic()))
        except queue.Empty:
            break
        if word is not None:
            # One that has another's former address is still one.
            words[word.id] = word
    return Council(tuple(sorted(words.values(), key=lambda word: str(word.sentinel))), size)


def signed_in(at: Address, passwords: Sequence[bytes], places: Places, timeout_s: float = ANSWER_S) -> Link:
    """A connection to one Sentinel as its operator. Raises OSError, of which PermissionError is a refusal; Nonsense."""
    where = (places.of(at.host), at.port)
    return connected(*where, passwords, timeout_s, user=OPERATOR, secure=places.secure(at.host))


def _ask(at: Address, name: str, passwords: Sequence[bytes], places: Places, timeout_s: float) -> Word | None:
    with signed_in(at, passwords, places, timeout_s) as link:
        asked = ("MASTER", "REPLICAS", "SENTINELS")
        own_id, told, *known = link.ask(("SENTINEL", "MYID"), *(("SENTINEL", what, name) for what in asked))
    if not isinstance(own_id, bytes):
        return None
    if isinstance(told, ErrorReply):
        return Word(at, id=own_id.decode()) if _UNKNOWN_NAME in told.text else None
    fields = _pairs(told)
    replicas, others = ([_pairs(one) for one in those] if isinstance(those, list) else [] for those in known)
    flags, named = set(fields["flags"].split(",")), named_by(fields, replicas)
    return Word(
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
        raise Nonsense("a reply of another kind than was asked for")
    texts = [part.decode(errors="replace") if isinstance(part, bytes) else str(part) for part in told]
    return dict(zip(texts[::2], texts[1::2], strict=True))
