"""A replication group as one of its members knows it: the spec, the members' addresses, and the local upstream."""

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S, Peers
from valkeyctl.agent.peers.desired_state import DesiredStateCache
from valkeyctl.agent.peers.dns import DnsCache
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.dataplane.replication.clients import NO_ROUTING
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.labels import REPLICA
from valkeyctl.kube.records.status import replication_spec


class ReplicationGroup:
    """The members of the local member's replication group. Thread-safe.

    Attributes:
        dns: The addresses of the members' and the Sentinels' host names.
        last_upstream: The member that the local server replicated when it was last observed, if any.
        routing: The routing loop, once the agent has loaded it.
    """

    def __init__(self, local: LocalMember, peers: Peers) -> None:
        self._local = local
        self.peers = peers
        self.desired = DesiredStateCache(local.environment, peers)
        self.dns = DnsCache(local.environment.domain, local.environment.ip_family)
        self.last_upstream: Member | None = None
        self.routing = NO_ROUTING

    def on_poll(self, state: ServerState) -> None:
        """Update `last_upstream`. Call this with every poll."""
        if state.serving:
            self.last_upstream = None if state.upstream is None else self.desired.member_at(state.upstream.host)

    @property
    def spec(self) -> ReplicationSpec | None:
        """Return the desired state as the input of an election, or None until it is known."""
        state = self.desired.current
        if state is None:
            return None
        spec = replication_spec(state, self._local.environment.instance, None, formed=state.formed)
        # An election compares the members' data, even if this copy of the desired state still names a source.
        return replace(spec, primary=state.replication.primary_ordinal, empty=self.desired.empty, has_source=False)

    @property
    def lease_failover_disabled(self) -> bool:
        """Return whether the spec is known and has no Lease failover."""
        state = self.desired.current
        return state is not None and (state.replication.automatic_failover_s is None or state.architecture != REPLICA)

    @property
    def placement(self) -> Placement:
        """Return the members' Kubernetes nodes and zones, as the API server last reported them. Omits unknown ones."""
        nodes: dict[Member, str] = {}
        zones: dict[str, str] = {}
        for host, location in self.dns.locations.items():
            member = self._local.environment.member_of(host)
            if member is not None and location.node:
                nodes[member] = location.node
            if location.zone:
                zones[location.node] = location.zone
        return Placement(nodes, zones)

    def peer_statuses(self) -> Mapping[Member, MemberStatus]:
        """Query the other members in the spec, and return the statuses of those that respond."""
        return self.peers.query(self.desired.others, PEER_TIMEOUT_S)

    def endpoint_of(self, member: Member) -> Endpoint:
        """Return a member's endpoint: the host name for servers, and the IP address, if known, for agents."""
        env = self._local.environment
        address = env.address if member == env.member else self.peers.addresses().get(member, "")
        return Endpoint(member, pod_name(env.instance, member), env.host_of(member), address, env.client_port)

    def endpoints(self) -> dict[Member, Endpoint]:
        """Return the endpoints of the members in the spec whose IP address is known."""
        endpoints = map(self.endpoint_of, self.desired.members)
        return {endpoint.member: endpoint for endpoint in endpoints if endpoint.address}

    def connect_to(self, member: Member) -> ServerConnection:
        """Return an authenticated connection to a member's server. Raises OSError or MalformedReplyError."""
        if member == self._local.environment.member:
            return self._local.connect()
        address = self.peers.addresses().get(member)
        if address is None:
            raise ConnectionError(f"the address of {member} is unknown")
        return self._local.connect_to(address, self._local.environment.client_port)

    def connect_to_upstream(self) -> ServerConnection:
        """Connect to the primary if it is a member. A source outside the instance must not get the password."""
        if (upstream := self.last_upstream) is None:
            raise ConnectionError("the server replicates no member")
        return self.connect_to_current(upstream)

    def connect_to_current(self, member: Member) -> ServerConnection:
        """Connect to another member at its published address, if there is one. Raises as `connect_to`."""
        endpoint = self.endpoint_of(member)
        # The server uses the published address. A healthy member keeps a replaced peer's former one for minutes.
        address = self.dns.published.get(endpoint.host) or endpoint.address or endpoint.host
        return self._local.connect_to(address, endpoint.port)
