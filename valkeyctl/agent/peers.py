"""The peer API: signed requests between the agents of an instance, TLS, and a cache of recent answers."""

from __future__ import annotations

import hashlib
import hmac
import os
import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from valkeyctl.agent import http
from valkeyctl.agent.client import Secure
from valkeyctl.agent.config.files import read_together
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.member_status import Server
from valkeyctl.dataplane.model import Member

if TYPE_CHECKING:
    from valkeyctl.dataplane.tls import Certificates

# ----------------------------------------------------------------------------------------------------------------------
# Who speaks: agents of one instance know each other by its password, which never goes over the wire.
#
# A Pod of another instance may have got the address of one of ours: what it says isn't signed with our key.
# An answer is signed together with the question's nonce, so that an old answer is never taken for a new one. A question
# may well be an old one, sent again by somebody: it is answered, and nothing is ever done only because of it.

_PURPOSE = b"valkeyctl agents 1"


def key_of(password: bytes, namespace: str, instance: str) -> bytes:
    """The key of an instance's agents. Of no use for anything but the talk between them."""
    return hmac.digest(password, b"\0".join((_PURPOSE, namespace.encode(), instance.encode())), hashlib.sha256)


def new_nonce() -> str:
    """A text that no question had before."""
    return os.urandom(16).hex()


def signature(key: bytes, *, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> str:
    """The signature of one message. `kind` is question or answer, so that neither passes for the other."""
    # No part but the last can hold a line break: what is signed can be read in one way only.
    head = "\n".join((kind, sender, receiver, nonce))
    return hmac.new(key, head.encode() + b"\n" + body, hashlib.sha256).hexdigest()


def same(told: str, right: str) -> bool:
    """Whether two signatures are the same; takes as long for a wrong one as for the right one."""
    return hmac.compare_digest(told.encode(), right.encode())


# ----------------------------------------------------------------------------------------------------------------------
# Tales in envelopes: signed questions and answers between the agents of one instance.

PATH = "/peer/tale"
_FROM, _NONCE, _SIGNATURE = "valkeyctl-from", "valkeyctl-nonce", "valkeyctl-signature"
_NONCE_LENGTHS = range(16, 65)
_MOST_KEYS = 8
"""So many signatures of a letter are looked at."""


class Spoken(Protocol):
    """What a member tells of itself."""

    @property
    def member(self) -> Member:
        """Who tells it."""
        ...

    def encode(self) -> bytes:
        """How it travels."""
        ...


Said = TypeVar("Said", bound=Spoken)


class NotOurs(Exception):  # noqa: N818  (what it is)
    """Not signed by an agent of this instance, or not meant for this one."""


@dataclass(frozen=True)
class PeerApi(Generic[Said]):
    """Writes and reads them for one agent. `decode` reads what others tell; it raises ValueError for what is no tale.

    `passwords` are all that this Pod knows of. Letters are signed with each of them: while the instance's is changed,
    some agents have the new one already, and others only the old one, as those whose server is down. `path` is where
    such questions are put, and `topic` is signed with them, so that a letter about one thing never passes for one about
    another.
    """

    environment: Environment
    passwords: Callable[[], tuple[bytes, ...]]
    decode: Callable[[bytes], Said]
    path: str = PATH
    topic: str = ""

    def question(self, to: Member, nonce: str, own: Said) -> http.Request:
        """Tell `to` the own tale and ask for its one. Raises NotOurs without a password."""
        body = own.encode()
        signed = self._sign("question", str(self.environment.member), str(to), nonce, body)
        headers = {_FROM: str(self.environment.member), _NONCE: nonce, _SIGNATURE: signed}
        return http.Request("POST", self.path, {"host": self.environment.host_of(to), **headers}, body)

    def read_question(self, asked: http.Request) -> tuple[Said, str]:
        """The asker's tale, and the nonce that the answer is to be signed with. Raises NotOurs.

        It may be a letter of old, sent again by somebody: nothing may be done because of it, but to ask back.
        """
        nonce = asked.headers.get(_NONCE, "")
        if len(nonce) not in _NONCE_LENGTHS:
            raise NotOurs("no nonce")
        sender = asked.headers.get(_FROM, "")
        self._check("question", sender, str(self.environment.member), nonce, asked)
        return self._tale(asked.body, sender), nonce

    def answer(self, to: Member, nonce: str, own: Said) -> http.Response:
        """Answer a question. Raises NotOurs without a password."""
        body = own.encode()
        signed = self._sign("answer", str(self.environment.member), str(to), nonce, body)
        return http.Response(200, body, {_SIGNATURE: signed, "Content-Type": "application/json"})

    def read_answer(self, sender: Member, nonce: str, answered: http.Response) -> Said:
        """The tale of the member that was asked. Raises NotOurs."""
        if answered.status != 200:
            raise NotOurs(f"answered {answered.status}")
        self._check("answer", str(sender), str(self.environment.member), nonce, answered)
        return self._tale(answered.body, str(sender))

    def _keys(self) -> tuple[bytes, ...]:
        place = self.environment
        return tuple(key_of(one, place.namespace, place.instance) for one in self.passwords())

    def _signatures(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> list[str]:
        """One for each key."""
        kind = self.topic + kind
        return [
            signature(key, kind=kind, sender=sender, receiver=receiver, nonce=nonce, body=body) for key in self._keys()
        ]

    def _sign(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> str:
        signatures = self._signatures(kind, sender, receiver, nonce, body)
        if not signatures:
            raise NotOurs("there is no password yet to sign with")
        return " ".join(signatures)

    def _check(self, kind: str, sender: str, receiver: str, nonce: str, told: http.Request | http.Response) -> None:
        signed = told.headers.get(_SIGNATURE, "").split(" ")[:_MOST_KEYS]
        right = self._signatures(kind, sender, receiver, nonce, told.body)
        if not any(same(one, other) for one in signed for other in right):
            raise NotOurs("not signed with this instance's key")

    def _tale(self, body: bytes, sender: str) -> Said:
        try:
            tale = self.decode(body)
        except ValueError as error:
            raise NotOurs(f"not a tale: {error}") from error
        if str(tale.member) != sender:
            raise NotOurs("the tale of another member")
        return tale


# ----------------------------------------------------------------------------------------------------------------------
# TLS between the members: how an agent makes sure that whom it asks is one of its instance.


def certificates(place: Environment) -> Certificates | None:
    """Those that are mounted now; None where the servers speak in plaintext. Raises OSError."""
    if place.tls is None:
        return None
    from valkeyctl.dataplane.tls import AUTHORITY, CERTIFICATE, KEY, Certificates  # noqa: PLC0415 - only with TLS

    found = read_together(place.tls / name for name in (AUTHORITY, CERTIFICATE, KEY))
    return Certificates(*(text.decode(errors="replace") for text in found.values()))


def secure(place: Environment, host: str = "") -> Secure | None:
    """For connections to other members, or to the Sentinel called `host`; None where they are in plaintext.

    All members have one certificate, which speaks for this one, too: whoever has another is none.
    """
    if place.tls is None:
        return None

    def speak(plain: socket.socket) -> socket.socket:
        from valkeyctl.dataplane.tls import client_context  # noqa: PLC0415 - as above

        mounted = certificates(place)
        assert mounted is not None  # noqa: S101 - there is such a folder
        return client_context(mounted).wrap_socket(plain, server_hostname=host or place.host)

    return speak


# ----------------------------------------------------------------------------------------------------------------------
# The other members' agents: where they are, and what they tell.

MISSING_S = 5.0
"""How long it matters that a member didn't answer, unless it is asked again."""


class Peers(Generic[Said]):
    """Asks other members' agents; from any thread."""

    def __init__(
        self, environment: Environment, letters: PeerApi[Said], own_tale: Callable[[], Said], log: Log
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
        own, nonce, port = self._own_tale(), new_nonce(), self._environment.agent_port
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


# ----------------------------------------------------------------------------------------------------------------------
# What members told a moment ago that don't answer now, while their servers load.
#
# That takes up to an hour, in which their agents are asked several times a second. Once there is no answer: an agent is
# busy, or starts again. Who has older data mustn't take that for leave to go on without the newer.

SILENT_S = 15.0
"""How long the last word of such a member counts. By then an agent that has ended is back."""


Told = TypeVar("Told")


class _StatusSource(Protocol):
    @property
    def server(self) -> Server:
        """How its server is."""
        ...


def loads(tale: _StatusSource) -> bool:
    """Whether the server of who tells it reads its dataset, or is about to."""
    return tale.server is Server.LOADING


class RecentStatusCache(Generic[Told]):
    """Remembers what one part of an agent was told. For one thread."""

    def __init__(self, loading: Callable[[Told], bool], now: Callable[[], float] = time.monotonic) -> None:
        """Nothing was told yet. `loading`: whether that is told of a server."""
        self._is_loading = loading
        self._now = now
        self._loading: dict[Member, tuple[float, Told]] = {}

    def added_to(self, told: Mapping[Member, Told]) -> Mapping[Member, Told]:
        """What is told now, with the last word of those who are silent and were loading. To be called with all that is
        told.
        """
        now = self._now()
        silent = {m: one for m, one in self._loading.items() if m not in told and now - one[0] <= SILENT_S}
        self._loading = {**silent, **{m: (now, tale) for m, tale in told.items() if self._is_loading(tale)}}
        return {**{member: tale for member, (_, tale) in silent.items()}, **told}
