"""The setup of the Sentinels' reconciler in an agent. Both the reconcile loop and the switchover use it."""

from contextlib import suppress
from dataclasses import replace
from functools import partial

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.dns import DnsCache
from valkeyctl.agent.server.tls import mounted_certificates
from valkeyctl.dataplane.auth.acl import OPERATOR, SENTINEL
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Address, Endpoint, EndpointSource, Member
from valkeyctl.dataplane.sentinel.apply import MonitorReconciler
from valkeyctl.dataplane.sentinel.model import SentinelSpec, sentinel
from valkeyctl.kube.records.desired_state import DesiredGroup, SentinelConfig


def sentinel_reconciler(
    local: LocalMember, dns: DnsCache, state: DesiredGroup, servers: EndpointSource, primary: Member | None
) -> MonitorReconciler:
    """Return the reconciler of the Sentinels in `state`. It connects on demand, and the caller must close it.

    `servers` returns the members' current endpoints, and `primary` is as in `SentinelSpec`. Raises OSError, or
    ValkeyctlError if the desired state has no Sentinels.
    """
    env = local.environment
    config = state.replication.sentinel
    if config is None:
        raise ValkeyctlError("the desired state lists no Sentinels", remedy="Run `pulumi up` to publish it again.")
    by_name = {member: Address(env.host_of(member), state.port) for member in state.members}
    spec = SentinelSpec(
        config.name,
        {**by_name, **state.announced},
        len(config.addresses),
        config.quorum,
        primary=primary if primary in state.members else None,
        parameters=config.parameters,
        authenticated=True,
    )
    passwords = {user: (env.sentinel_secret / user).read_bytes().decode() for user in (OPERATOR, SENTINEL)}
    to_sentinels = Credentials(OPERATOR, passwords[OPERATOR], mounted_certificates(env))
    to_servers = replace(to_sentinels, password=local.password().decode())
    return MonitorReconciler(
        spec,
        partial(_resolve, config, dns),
        servers,
        ConnectionPool(DirectDialer(to_sentinels), timeout_s=TIMEOUT_S),
        ConnectionPool(DirectDialer(to_servers), timeout_s=TIMEOUT_S),
        monitor_as=Credentials(SENTINEL, passwords[SENTINEL]),
    )


def _resolve(config: SentinelConfig, dns: DnsCache) -> dict[Member, Endpoint]:
    """Resolve the Sentinels' host names to endpoints. Names that do not resolve are omitted."""
    endpoints: dict[Member, Endpoint] = {}
    for ordinal, at in enumerate(config.addresses):
        member = sentinel(ordinal)
        pod = at.host.partition(".")[0]
        with suppress(OSError):
            endpoints[member] = Endpoint(member, pod, at.host, dns.resolve(at.host), at.port)
    return endpoints
