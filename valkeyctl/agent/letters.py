"""Tales in envelopes: signed questions and answers between the agents of one instance."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

from valkeyctl.agent import http, signing
from valkeyctl.agent.environment import Environment
from valkeyctl.dataplane.model import Member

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
class Letters(Generic[Said]):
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
        return tuple(signing.key_of(one, place.namespace, place.instance) for one in self.passwords())

    def _signatures(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> list[str]:
        """One for each key."""
        kind = self.topic + kind
        return [
            signing.signature(key, kind=kind, sender=sender, receiver=receiver, nonce=nonce, body=body)
            for key in self._keys()
        ]

    def _sign(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> str:
        signatures = self._signatures(kind, sender, receiver, nonce, body)
        if not signatures:
            raise NotOurs("there is no password yet to sign with")
        return " ".join(signatures)

    def _check(self, kind: str, sender: str, receiver: str, nonce: str, told: http.Request | http.Response) -> None:
        signed = told.headers.get(_SIGNATURE, "").split(" ")[:_MOST_KEYS]
        right = self._signatures(kind, sender, receiver, nonce, told.body)
        if not any(signing.same(one, other) for one in signed for other in right):
            raise NotOurs("not signed with this instance's key")

    def _tale(self, body: bytes, sender: str) -> Said:
        try:
            tale = self.decode(body)
        except ValueError as error:
            raise NotOurs(f"not a tale: {error}") from error
        if str(tale.member) != sender:
            raise NotOurs("the tale of another member")
        return tale
