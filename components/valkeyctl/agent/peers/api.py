"""Signed requests and responses between agents, each of which carries the sender's status.

Agents authenticate with a key derived from the password of the `_operator` user, which applications do not have. The
key is never sent.

The signature rejects a Pod of another instance that has reused a member's IP address. A response is signed with the
request's nonce, so it cannot be replayed. A request can be replayed, so it is answered but never suffices to trigger
an action.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass

from valkeyctl.agent import http
from valkeyctl.agent.env import Environment
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.server.datadir import NodeTableError
from valkeyctl.dataplane.auth.signing import Signer
from valkeyctl.dataplane.model import Member

_PURPOSE = b"valkeyctl agents 1"


def new_nonce() -> str:
    """Return a random nonce for one request."""
    return os.urandom(16).hex()


PATH = "/peer/status"
_FROM = "valkeyctl-from"
_NONCE = "valkeyctl-nonce"
_SIGNATURE = "valkeyctl-signature"
_NONCE_LENGTHS = range(16, 65)


class InvalidMessageError(Exception):
    """An error raised for a message that is invalid, not signed by this instance, or addressed to another member."""


@dataclass(frozen=True)
class PeerApi:
    """The signer and verifier of one agent's peer API messages.

    Attributes:
        passwords: Returns all `_operator` passwords known to this Pod. A message is signed with each, because during a
            rotation some agents have the new password while others, such as those whose server is down, have only the
            old.
        path: The HTTP path of the requests.
        topic: A prefix that is included in the signature, so that a message is valid for one endpoint only.
    """

    environment: Environment
    passwords: Callable[[], tuple[bytes, ...]]
    path: str = PATH
    topic: str = ""

    def build_request(self, to: Member, nonce: str, own: MemberStatus) -> http.Request:
        """Build a request that sends the status `own` to `to`. Raises InvalidMessageError without a password."""
        body = own.encode()
        signed = self._sign("request", str(self.environment.member), str(to), nonce, body)
        headers = {_FROM: str(self.environment.member), _NONCE: nonce, _SIGNATURE: signed}
        return http.Request("POST", self.path, {"host": self.environment.host_of(to), **headers}, body)

    def verify_request(self, request: http.Request) -> tuple[MemberStatus, str]:
        """Verify a request, and return the sender's status and the nonce for the response. Raises InvalidMessageError.

        The request may be a replay. The only action that it may trigger is a request back to the sender.
        """
        nonce = request.headers.get(_NONCE, "")
        if len(nonce) not in _NONCE_LENGTHS:
            raise InvalidMessageError("the nonce is missing or invalid")
        sender = request.headers.get(_FROM, "")
        self._verify("request", sender, str(self.environment.member), nonce, request)
        return self._decode_status(request.body, sender), nonce

    def build_response(self, to: Member, nonce: str, own: MemberStatus) -> http.Response:
        """Build the signed response with the local status `own`. Raises InvalidMessageError without a password."""
        body = own.encode()
        signed = self._sign("response", str(self.environment.member), str(to), nonce, body)
        return http.Response(200, body, {_SIGNATURE: signed, "Content-Type": "application/json"})

    def verify_response(self, sender: Member, nonce: str, response: http.Response) -> MemberStatus:
        """Verify a response and return the status of `sender`. Raises InvalidMessageError."""
        if response.status != 200:
            raise InvalidMessageError(f"the agent responded with HTTP {response.status}")
        self._verify("response", str(sender), str(self.environment.member), nonce, response)
        return self._decode_status(response.body, str(sender))

    def route(self, status_for: Callable[[MemberStatus], MemberStatus]) -> http.Route:
        """Return the HTTP route that verifies a peer's status and responds with `status_for(that status)`."""

        def respond(request: http.Request) -> http.Response:
            if request.method != "POST":
                return http.Response(405, b"method not allowed: use POST\n", {"Allow": "POST"})
            try:
                peer_status, nonce = self.verify_request(request)
                local_status = status_for(peer_status)
            except InvalidMessageError as error:
                return http.Response(403, f"{error}\n".encode())
            except (OSError, NodeTableError) as error:
                return http.Response(503, f"cannot read the member's status: {error}\n".encode())
            return self.build_response(peer_status.member, nonce, local_status)

        return respond

    def _signer(self) -> Signer:
        """Return the current keys, which are valid only for the peer API of this instance."""
        scope = b"\0".join((_PURPOSE, self.environment.namespace.encode(), self.environment.instance.encode()))
        return Signer(scope, self.passwords())

    def _signed_bytes(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> bytes:
        """Return what a signature covers. `kind` is "request" or "response", so that neither can pass as the other."""
        # Only the body can contain a newline, so the signed bytes are unambiguous.
        head = "\n".join((self.topic + kind, sender, receiver, nonce))
        return head.encode() + b"\n" + body

    def _sign(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> str:
        signatures = self._signer().sign(self._signed_bytes(kind, sender, receiver, nonce, body))
        if not signatures:
            raise InvalidMessageError("cannot sign the message: no password is mounted yet")
        return signatures

    def _verify(self, kind: str, sender: str, receiver: str, nonce: str, message: http.Request | http.Response) -> None:
        signed = self._signed_bytes(kind, sender, receiver, nonce, message.body)
        if not self._signer().is_valid(signed, message.headers.get(_SIGNATURE, "").encode()):
            raise InvalidMessageError("not signed with this instance's key")

    def _decode_status(self, body: bytes, sender: str) -> MemberStatus:
        try:
            status = MemberStatus.decode(body)
        except ValueError as error:
            raise InvalidMessageError(f"invalid member status: {error}") from error
        if str(status.member) != sender:
            raise InvalidMessageError(f"{sender} sent the status of {status.member}")
        return status
