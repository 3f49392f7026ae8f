"""The peer API client, and the addresses of the other members."""

import socket
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence

from valkeyctl.agent import http
from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.peers.api import InvalidMessageError, PeerApi, new_nonce
from valkeyctl.dataplane.model import Member

PEER_TIMEOUT_S = 0.5
"""Seconds to wait for the statuses of peers."""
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
            self._table = table
            self._table_text = nodes

    def query(self, members: Iterable[Member], timeout_s: float) -> Mapping[Member, MemberStatus]:
        """Query the members concurrently, and return the statuses that arrive within `timeout_s` seconds.

        A response without a valid signature is dropped, because the address may now belong to another Pod.
        """
        known = self.addresses()
        wanted = frozenset(members) - {self._environment.member}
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
        status = self._local_status()
        nonce = new_nonce()
        port = self._environment.agent_port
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


STATUS_CACHE_S = 15.0
"""Seconds for which a peer's last status stays valid. An agent restarts within that time."""


def is_server_loading(status: MemberStatus) -> bool:
    """Return whether the member's server is loading its dataset, or is about to."""
    return status.server is ProcessState.LOADING


class RecentStatusCache[Status]:
    """A cache of the last status of each peer. Not thread-safe.

    A wait for a peer can take an hour, with several requests per second, so some request will go unanswered because an
    agent is busy or restarting. A member with older data must not take that as permission to start.
    """

    def __init__(
        self, keep: Callable[[Status], bool] = lambda _: True, now: Callable[[], float] = time.monotonic
    ) -> None:
        """Create an empty cache. `keep` returns whether to cache a status.

        The startup gate keeps every status. A failover keeps only those of loading peers, because the last status of
        the failed primary would delay it.
        """
        self._keep = keep
        self._now = now
        self._cached: dict[Member, tuple[float, Status]] = {}

    def with_cached(self, statuses: Mapping[Member, Status]) -> Mapping[Member, Status]:
        """Return `statuses`, plus the cached status of each peer that did not respond.

        Also updates the cache, so call it with the result of every query.
        """
        now = self._now()
        silent = {
            m: entry for m, entry in self._cached.items() if m not in statuses and now - entry[0] <= STATUS_CACHE_S
        }
        self._cached = {**silent, **{m: (now, status) for m, status in statuses.items() if self._keep(status)}}
        return {**{member: status for member, (_, status) in silent.items()}, **statuses}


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
