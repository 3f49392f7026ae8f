"""The peer API: signed requests between the agents of an instance, TLS, and a cache of recent statuses."""

from __future__ import annotations

import hashlib
import hmac
import os
import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, TypeVar

from valkeyctl.agent import http
from valkeyctl.agent.client import TlsHandshake
from valkeyctl.agent.config.files import read_consistent
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.dataplane.model import Member

if TYPE_CHECKING:
    from valkeyctl.dataplane.connection.tls import Certificates

# ----------------------------------------------------------------------------------------------------------------------
# Message signatures. Agents authenticate with a key derived from the password of the `_operator` user, which
# applications do not have. The key is never sent.
#
# The signature rejects a Pod of another instance that has reused a member's IP address. A response is signed with the
# request's nonce, so it cannot be replayed. A request can be replayed, so it is answered but never suffices to trigger
# an action.

_PURPOSE = b"valkeyctl agents 1"


def signing_key(password: bytes, namespace: str, instance: str) -> bytes:
    """Derive the instance's signing key, which is valid only for the peer API."""
    return hmac.digest(password, b"\0".join((_PURPOSE, namespace.encode(), instance.encode())), hashlib.sha256)


def new_nonce() -> str:
    """Return a random nonce for one request."""
    return os.urandom(16).hex()


def signature(key: bytes, *, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> str:
    """Return the HMAC of a message. `kind` is "request" or "response", so that neither can pass as the other."""
    # Only the body can contain a newline, so the signed bytes are unambiguous.
    head = "\n".join((kind, sender, receiver, nonce))
    return hmac.new(key, head.encode() + b"\n" + body, hashlib.sha256).hexdigest()


def _equal(given: str, expected: str) -> bool:
    """Compare two signatures in constant time."""
    return hmac.compare_digest(given.encode(), expected.encode())


# ----------------------------------------------------------------------------------------------------------------------
# Signed requests and responses, each of which carries the sender's status.

PATH = "/peer/status"
_FROM, _NONCE, _SIGNATURE = "valkeyctl-from", "valkeyctl-nonce", "valkeyctl-signature"
_NONCE_LENGTHS = range(16, 65)
_MAX_SIGNATURES = 8
"""The maximum number of signatures that are checked per message."""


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

    def _keys(self) -> tuple[bytes, ...]:
        env = self.environment
        return tuple(signing_key(password, env.namespace, env.instance) for password in self.passwords())

    def _signatures(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> list[str]:
        """Return one signature per key."""
        kind = self.topic + kind
        return [
            signature(key, kind=kind, sender=sender, receiver=receiver, nonce=nonce, body=body) for key in self._keys()
        ]

    def _sign(self, kind: str, sender: str, receiver: str, nonce: str, body: bytes) -> str:
        signatures = self._signatures(kind, sender, receiver, nonce, body)
        if not signatures:
            raise InvalidMessageError("cannot sign the message: no password is mounted yet")
        return " ".join(signatures)

    def _verify(self, kind: str, sender: str, receiver: str, nonce: str, message: http.Request | http.Response) -> None:
        signed = message.headers.get(_SIGNATURE, "").split(" ")[:_MAX_SIGNATURES]
        expected = self._signatures(kind, sender, receiver, nonce, message.body)
        if not any(_equal(given, valid) for given in signed for valid in expected):
            raise InvalidMessageError("not signed with this instance's key")

    def _decode_status(self, body: bytes, sender: str) -> MemberStatus:
        try:
            status = MemberStatus.decode(body)
        except ValueError as error:
            raise InvalidMessageError(f"invalid member status: {error}") from error
        if str(status.member) != sender:
            raise InvalidMessageError(f"{sender} sent the status of {status.member}")
        return status


# ----------------------------------------------------------------------------------------------------------------------
# TLS for the agent's connections to other servers and to Sentinels.


def mounted_certificates(environment: Environment) -> Certificates | None:
    """Read the currently mounted certificates, or return None without TLS. Raises OSError."""
    if environment.tls is None:
        return None
    from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, KEY_FILE, Certificates  # noqa: PLC0415 - only with TLS

    contents = read_consistent(environment.tls / name for name in (CA_FILE, CERT_FILE, KEY_FILE))
    return Certificates(*(text.decode(errors="replace") for text in contents.values()))


def tls_handshake(environment: Environment, host: str = "") -> TlsHandshake | None:
    """Return the TLS handshake for connections to other members, or to the Sentinel `host`; None without TLS.

    All members share one certificate, so a member is verified against this Pod's own host name.
    """
    if environment.tls is None:
        return None

    def handshake(plain: socket.socket) -> socket.socket:
        from valkeyctl.dataplane.connection.tls import client_context  # noqa: PLC0415 - only with TLS

        mounted = mounted_certificates(environment)
        assert mounted is not None  # noqa: S101 - environment.tls is set
        return client_context(mounted).wrap_socket(plain, server_hostname=host or environment.host)

    return handshake


# ----------------------------------------------------------------------------------------------------------------------
# The peer API client, and the addresses of the other members.

UNRESPONSIVE_S = 5.0
"""Seconds for which a member counts as missing after an unanswered request."""


class Peers:
    """A client that queries the agents of the other members. Thread-safe."""

    def __init__(
        self, environment: Environment, peer_api: PeerApi, local_status: Callable[[], MemberStatus], log: Log
    ) -> None:
        """Create the client. `local_status` returns the status that is sent with each request."""
        self._environment = environment
        self._peer_api = peer_api
        self._local_status = local_status
        self._log = log
        self._lock = threading.Lock()
        self._known: dict[Member, str] = {}
        self._table: dict[Member, str] = {}
        self._table_text = b""
        self._rejected: dict[Member, str] = {}
        self._unanswered_at: dict[Member, float] = {}

    def addresses(self) -> Mapping[Member, str]:
        """Return the known IP addresses of the other members."""
        with self._lock:
            return dict(self._known)

    def update_addresses(self, addresses: Mapping[Member, str]) -> None:
        """Record addresses from the API server. Members that are not listed keep their known address."""
        with self._lock:
            self._known |= {
                member: address for member, address in addresses.items() if member != self._environment.member
            }

    def update_from_node_table(self, nodes: bytes) -> None:
        """Record the addresses that have changed in `nodes.conf`.

        An unchanged entry is ignored, because the API server may have reported a newer address since.
        """
        if nodes == self._table_text:
            return
        table = _addresses(nodes, self._environment)
        with self._lock:
            self._known |= {member: address for member, address in table.items() if self._table.get(member) != address}
            self._table, self._table_text = table, nodes

    def query(self, members: Iterable[Member], timeout_s: float) -> Mapping[Member, MemberStatus]:
        """Query the members concurrently, and return the statuses that arrive within `timeout_s` seconds.

        A response without a valid signature is dropped, because the address may now belong to another Pod.
        """
        known, wanted = self.addresses(), frozenset(members) - {self._environment.member}
        statuses = self._send_requests(known, [member for member in wanted if member in known], timeout_s)
        with self._lock:
            now = time.monotonic()
            self._unanswered_at |= dict.fromkeys(wanted, now)
            for member in statuses:
                self._unanswered_at.pop(member, None)
        return statuses

    @property
    def unresponsive(self) -> frozenset[Member]:
        """Return the members that did not answer a recent request. Their addresses may have changed."""
        oldest = time.monotonic() - UNRESPONSIVE_S
        with self._lock:
            return frozenset(member for member, asked_at in self._unanswered_at.items() if asked_at > oldest)

    def _send_requests(
        self, known: Mapping[Member, str], members: Sequence[Member], timeout_s: float
    ) -> dict[Member, MemberStatus]:
        if not members:
            return {}
        status, nonce, port = self._local_status(), new_nonce(), self._environment.agent_port
        statuses: dict[Member, MemberStatus] = {}
        try:
            requests = {
                peer: ((known[peer], port), self._peer_api.build_request(peer, nonce, status)) for peer in members
            }
        except InvalidMessageError as error:
            self._log.warning("peers", str(error))
            return statuses
        for member, response in http.send_all(requests, timeout_s).items():
            try:
                statuses[member] = self._peer_api.verify_response(member, nonce, response)
            except InvalidMessageError as error:
                self._log_rejected(member, known[member], str(error))
        return statuses

    def _log_rejected(self, member: Member, address: str, reason: str) -> None:
        """Log an invalid response, once per member and address."""
        with self._lock:
            new = self._rejected.get(member) != address
            self._rejected[member] = address
        if new:
            self._log.warning(
                "peers",
                f"ignoring {member} at {address}: {reason}; its address or password may have changed",
            )


def _addresses(nodes: bytes, environment: Environment) -> dict[Member, str]:
    """Map members to addresses, from lines that begin with `<id> <ip>:<port>@<bus>,<host>[,…] <flags>`."""
    addresses: dict[Member, str] = {}
    for line in nodes.decode(errors="replace").splitlines():
        words = line.split(" ", 3)
        if len(words) < 4 or "@" not in words[1] or "noaddr" in words[2] or "myself" in words[2]:
            continue
        host_port, *names = words[1].split(",")
        member = environment.member_of(names[0]) if names else None
        address = host_port.rpartition(":")[0]
        if member is not None and _is_address(address) and member != environment.member:
            addresses[member] = address
    return addresses


def _is_address(text: str) -> bool:
    """Return whether `text` is an IP address.

    Valkey 8.1 announces any configured string, and an unresolvable name would crash the agent repeatedly.
    """
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in text else socket.AF_INET, text)
    except OSError:
        return False
    return True


# ----------------------------------------------------------------------------------------------------------------------
# The last status of peers that stop responding.
#
# A wait for a peer can take an hour, with several requests per second, so some request will go unanswered because an
# agent is busy or restarting. A member with older data must not take that as permission to start.

STATUS_CACHE_S = 15.0
"""Seconds for which a peer's last status stays valid. An agent restarts within that time."""


_Status = TypeVar("_Status")


def is_server_loading(status: MemberStatus) -> bool:
    """Return whether the member's server is loading its dataset, or is about to."""
    return status.server is ProcessState.LOADING


class RecentStatusCache(Generic[_Status]):
    """A cache of the last status of each peer. Not thread-safe."""

    def __init__(
        self, keep: Callable[[_Status], bool] = lambda _: True, now: Callable[[], float] = time.monotonic
    ) -> None:
        """Create an empty cache. `keep` returns whether to cache a status.

        The startup gate keeps every status. A failover keeps only those of loading peers, because the last status of
        the failed primary would delay it.
        """
        self._keep = keep
        self._now = now
        self._cached: dict[Member, tuple[float, _Status]] = {}

    def with_cached(self, statuses: Mapping[Member, _Status]) -> Mapping[Member, _Status]:
        """Return `statuses`, plus the cached status of each peer that did not respond.

        Also updates the cache, so call it with the result of every query.
        """
        now = self._now()
        silent = {
            m: entry for m, entry in self._cached.items() if m not in statuses and now - entry[0] <= STATUS_CACHE_S
        }
        self._cached = {**silent, **{m: (now, status) for m, status in statuses.items() if self._keep(status)}}
        return {**{member: status for member, (_, status) in silent.items()}, **statuses}
