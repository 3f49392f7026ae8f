"""A switchover that `pulumi up` plans and then delegates to the primary's agent (ADR 14).

Clients wait during a switchover, and it takes many round trips. Those are much shorter from inside the cluster.
"""

import json
import threading
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import replace
from http import HTTPStatus

from valkeyctl.agent.failover.requested import ReplayGuard
from valkeyctl.agent.http import Request, Response
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.tls import mounted_certificates
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, PooledServer
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.clients import Participant, PlannedSwitchover, Routing, Server
from valkeyctl.dataplane.replication.switchover import SwitchoverDriver
from valkeyctl.dataplane.sentinel.driver import SentinelSwitchoverDriver
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.kube.records.delegation import Delegation, DelegationResult
from valkeyctl.kube.records.serialization import encode

_PROBE = ("INFO", "server")
_SOURCE = "switchover"


class DelegatedSwitchover:
    """The HTTP handler that runs one switchover at a time, and finishes it even if the caller disconnects."""

    def __init__(self, local: LocalMember, group: ReplicationGroup, routing: Routing) -> None:
        self._local = local
        self._group = group
        self._routing = routing
        self._lock = threading.Lock()
        self._replays = ReplayGuard()

    def respond(self, request: Request) -> Response:
        """Switch over, and respond with a `DelegationResult`. The statuses 403 and 409 mean that nothing changed."""
        log = self._local.log
        try:
            delegation = Delegation.verified(request.body, self._local.files.passwords())
        except ValueError as error:
            return Response(HTTPStatus.FORBIDDEN, f"{error}\n".encode())
        with self._lock, ExitStack() as connections:
            try:
                self._require_own_sentinels(delegation.switchover)
                self._accept(delegation)
                driver = self._connect(delegation.switchover, connections)
            except (ValkeyctlError, OSError) as error:
                log.warning(_SOURCE, f"leaving the switchover to `pulumi up`: {error}")
                return Response(HTTPStatus.CONFLICT, b"refused; see the agent's log\n")
            log.info(_SOURCE, f"switching over to {driver.target}: requested by `pulumi up`")
            result = DelegationResult()
            try:
                driver.run()
            except ValkeyctlError as error:
                log.warning(_SOURCE, f"switchover to {driver.target} failed: {error.problem}")
                result = DelegationResult(error.problem)
        self._local.monitor.request_poll()
        return Response(HTTPStatus.OK, json.dumps(encode(result)).encode(), {"Content-Type": "application/json"})

    def _require_own_sentinels(self, planned: PlannedSwitchover) -> None:
        """Raise ValkeyctlError or OSError unless each Sentinel in the request is one of this instance.

        The agent sends the Sentinels' password to these addresses, and other instances may share that password. A
        compromised server container can sign a request. Without this check, it could obtain the password that way.
        """
        desired = self._group.desired.current
        config = None if desired is None else desired.replication.sentinel
        known = dict(enumerate(self._local.environment.sentinels if config is None else config.addresses))
        for sentinel in planned.sentinels:
            at = known.get(sentinel.ordinal)
            if at is None or (self._group.dns.resolve(at.host), at.port) != (sentinel.address, sentinel.port):
                raise ValkeyctlError(f"the request has an unknown address for Sentinel {sentinel.ordinal}")

    def _accept(self, delegation: Delegation) -> None:
        """Record the request as used. Raises ValkeyctlError unless it is new, recent and meant for this member."""
        if delegation.switchover.primary.ordinal != self._local.environment.member.ordinal:
            raise ValkeyctlError("the request is for another member")
        self._replays.accept(delegation.issued_at)

    def _connect(self, planned: PlannedSwitchover, connections: ExitStack) -> SwitchoverDriver:
        """Return the driver, once the servers that it depends on have responded. Raises ValkeyctlError or OSError."""
        env = self._local.environment
        credentials = Credentials(OPERATOR, self._local.password().decode(), mounted_certificates(env))
        pool = connections.enter_context(ConnectionPool(DirectDialer(credentials), timeout_s=TIMEOUT_S))
        servers = _servers_of(pool, (planned.primary, planned.target, *planned.followers), Member)
        primary, target, *_ = servers
        servers[primary].call(_PROBE)
        servers[target].call(_PROBE)
        if not planned.sentinels:
            return SwitchoverDriver(primary, target, planned.listed_as, servers, self._routing)

        credentials = replace(credentials, password=(env.sentinel_secret / OPERATOR).read_bytes().decode())
        sentinel_pool = connections.enter_context(ConnectionPool(DirectDialer(credentials), timeout_s=TIMEOUT_S))
        sentinels = _servers_of(sentinel_pool, planned.sentinels, Sentinel)
        leader, *_ = sentinels
        sentinels[leader].call(_PROBE)
        return SentinelSwitchoverDriver(
            primary,
            target,
            planned.listed_as,
            servers,
            self._routing,
            name=planned.name,
            leader=leader,
            sentinels=sentinels,
            pool=pool,
        )


def _servers_of(pool: ConnectionPool, participants: Iterable[Participant], kind: type[Member]) -> dict[Member, Server]:
    endpoints = (participant.endpoint(kind) for participant in participants)
    return {endpoint.member: PooledServer(pool, endpoint) for endpoint in endpoints}
