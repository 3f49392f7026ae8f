"""Requests from the HA loop to the other members' agents and servers."""

import threading
from collections.abc import Collection, Mapping

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import LeaseSection, MemberStatus
from valkeyctl.agent.peers.api import PeerApi
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.agent.server.tls import tls_handshake
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Member

#: The prefix in the signatures of the messages to `PATH`.
TOPIC = "lease "
PATH = "/peer/lease"
PEER_TIMEOUT_S = 0.5
"""Timeout of a request to the other agents, in seconds."""
SERVER_TIMEOUT_S = 1.0
"""Timeout of a request to another member's server, in seconds."""
PROBE_TIMEOUT_S = 0.3
"""The timeout of a request to a server that may be lost, which delays a failover, in seconds."""
DNS_REFRESH_S = 15.0
DNS_RETRY_S = 1.0
"""Minimum seconds between DNS lookups while a peer does not answer at its cached address."""


class LeasePeers:
    """The other members, as the HA loop reaches them.

    Their addresses come from the API server and from their Pods' DNS names, which work even when the API server is
    unreachable. `resolve_names` looks up the members in `wanted` on its own thread, because DNS can block.
    """

    _sent_status: MemberStatus

    def __init__(self, local: LocalMember, group: ReplicationGroup) -> None:
        self._local = local
        self._group = group
        self._env = local.environment
        self.api = PeerApi(self._env, local.files.passwords, PATH, TOPIC)
        self.wanted: Collection[Member] = ()
        self._agents = Peers(self._env, self.api, lambda: self._sent_status, local.log)
        self._dns = group.dns
        self._hosts: Mapping[Member, str] = {}
        self._refresh = threading.Event()
        self._known_addresses: tuple[dict[Member, str], dict[Member, str]] = ({}, {})

    def query(
        self, own: LeaseSection, members: frozenset[Member], timeout_s: float = PEER_TIMEOUT_S
    ) -> Mapping[Member, LeaseSection]:
        """Send the status `own` to `members` in parallel and return their statuses, omitting those that time out."""
        self._update_addresses()
        self._sent_status = MemberStatus(own.member, lease=own)
        statuses = self._agents.query(members, timeout_s)
        if len(statuses) < len(members):
            self._refresh.set()
        return {member: status.lease for member, status in statuses.items() if status.lease is not None}

    def connect_to(self, member: Member, timeout_s: float = SERVER_TIMEOUT_S) -> ServerConnection:
        """Return an authenticated connection to a member's server. Raises OSError or MalformedReplyError."""
        if member == self._env.member:
            return self._local.connect()
        endpoint = self._group.endpoint_of(member)
        # Connect by IP address: the HA loop must not wait for DNS, which may have failed with the primary's machine.
        address = self._agents.addresses().get(member) or endpoint.address
        if not address:
            raise ConnectionError(f"the address of {member} is unknown")
        return connect_authenticated(
            address, endpoint.port, self._local.files.passwords(), timeout_s, tls=tls_handshake(self._env)
        )

    def resolve_names(self, stopping: threading.Event) -> None:
        """Refresh the DNS records periodically, and sooner if a peer does not answer, until `stopping` is set."""
        while not stopping.wait(DNS_RETRY_S):
            for member in sorted(self.wanted):
                self._hosts = {**self._hosts, member: self._env.host_of(member)}  # A copy: other threads iterate.
                self._dns.refresh(self._hosts[member])
            self._refresh.wait(DNS_REFRESH_S)
            self._refresh.clear()

    def _update_addresses(self) -> None:
        """Update the peer addresses from the API server and DNS. The source that changed last wins."""
        resolved = {member: address for member, host in self._hosts.items() if (address := self._dns.cached(host))}
        for before, current in zip(self._known_addresses, (self._group.peers.addresses(), resolved), strict=True):
            changed = {member: at for member, at in current.items() if before.get(member) != at}
            before.update(changed)
            self._agents.update_addresses(changed)
