"""The other members' agents: where they are, and what they tell."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Generic

from valkeyctl.agent import http, signing
from valkeyctl.agent.environment import Environment
from valkeyctl.agent.letters import Letters, NotOurs, Said
from valkeyctl.agent.logs import Log
from valkeyctl.dataplane.model import Member

MISSING_S = 5.0
"""How long it matters that a member didn't answer, unless it is asked again."""


class Peers(Generic[Said]):
    """Asks other members' agents; from any thread."""

    def __init__(
        self, environment: Environment, letters: Letters[Said], own_tale: Callable[[], Said], log: Log
    ) -> None:
        """`own_tale` is what is told to whoever is asked."""
        self._environment = environment
        self._letters = letters
        self._own_tale = own_tale
        self._log = log
        self._lock = threading.Lock()
        self._known: dict[Member, str] = {}
        self._table: dict[Member, str] = {}
        self._strangers: dict[Member, str] = {}
        self._missing: dict[Member, float] = {}

    def addresses(self) -> Mapping[Member, str]:
        """Where the other members are, as far as is known."""
        with self._lock:
            return dict(self._known)

    def learn(self, addresses: Mapping[Member, str]) -> None:
        """Take over what the API server told. A member that isn't among them keeps what is known of it."""
        with self._lock:
            self._known |= {member: at for member, at in addresses.items() if member != self._environment.member}

    def read_table(self, nodes: bytes) -> None:
        """Take over the addresses in a node table (of the live server, or of its nodes.conf) that are new in it.

        An address that has stood there before is not newer than what the API server told since.
        """
        table = _addresses(nodes, self._environment)
        with self._lock:
            self._known |= {member: at for member, at in table.items() if self._table.get(member) != at}
            self._table = table

    def ask(self, members: Iterable[Member], timeout_s: float) -> Mapping[Member, Said]:
        """The tales that these members' agents tell now; who doesn't answer in time isn't in it.

        All are asked at once. What isn't signed by an agent of this instance counts as no answer: the address may be
        another Pod's by now.
        """
        known, wanted = self.addresses(), frozenset(members) - {self._environment.member}
        told = self._put(known, [member for member in wanted if member in known], timeout_s)
        with self._lock:
            now = time.monotonic()
            self._missing |= dict.fromkeys(wanted, now)
            for member in told:
                self._missing.pop(member, None)
        return told

    @property
    def missing(self) -> frozenset[Member]:
        """The members that were asked just now and didn't answer: they may be at other addresses by now."""
        oldest = time.monotonic() - MISSING_S
        with self._lock:
            return frozenset(member for member, asked_at in self._missing.items() if asked_at > oldest)

    def _put(self, known: Mapping[Member, str], members: Sequence[Member], timeout_s: float) -> dict[Member, Said]:
        if not members:
            return {}
        own, nonce, port = self._own_tale(), signing.new_nonce(), self._environment.agent_port
        told: dict[Member, Said] = {}
        try:
            questions = {one: ((known[one], port), self._letters.question(one, nonce, own)) for one in members}
        except NotOurs as error:
            self._log.warning("peers", str(error))
            return told
        for member, answer in http.send_all(questions, timeout_s).items():
            try:
                told[member] = self._letters.read_answer(member, nonce, answer)
            except NotOurs as error:
                self._stranger(member, known[member], str(error))
        return told

    def _stranger(self, member: Member, address: str, why: str) -> None:
        """Say once for each address that somebody else answers there."""
        with self._lock:
            new = self._strangers.get(member) != address
            self._strangers[member] = address
        if new:
            self._log.warning("peers", f"{member} isn't at {address} any more, or has another password: {why}")


def _addresses(nodes: bytes, environment: Environment) -> dict[Member, str]:
    """Member → address, out of lines that begin with `<id> <ip>:<port>@<bus>,<host>[,…] <flags>`."""
    found: dict[Member, str] = {}
    for line in nodes.decode(errors="replace").splitlines():
        words = line.split(" ", 3)
        if len(words) < 4 or "@" not in words[1] or "noaddr" in words[2] or "myself" in words[2]:
            continue
        where, *names = words[1].split(",")
        member = environment.member_named(names[0]) if names else None
        address = where.rpartition(":")[0]
        if member is not None and _is_address(address) and member != environment.member:
            found[member] = address
    return found


def _is_address(text: str) -> bool:
    """Whether it is one. Servers of 8.1 announce whatever somebody has set, and a name that can't be found would
    end this agent, time and again.
    """
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in text else socket.AF_INET, text)
    except OSError:
        return False
    return True
