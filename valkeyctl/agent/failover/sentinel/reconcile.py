"""The reconcile of a replication group's Sentinels, and switchover through them. Slow to import."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.dns import DnsCache
from valkeyctl.agent.server.tls import mounted_certificates
from valkeyctl.dataplane.auth.acl import OPERATOR, SENTINEL
from valkeyctl.dataplane.connection.client import Credentials, DirectDialer
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.replication.clients import NO_ROUTING, Routing
from valkeyctl.dataplane.sentinel.apply import reconcile_sentinels
from valkeyctl.dataplane.sentinel.conditions import SentinelReport, report_sentinels
from valkeyctl.dataplane.sentinel.model import SentinelSpec, sentinel
from valkeyctl.dataplane.sentinel.observe import observe as observe_sentinels
from valkeyctl.kube.records.desired_state import DesiredState, SentinelConfig


class SentinelReconciler:
    """An agent's client for the Sentinels of its replication group."""

    def __init__(self, local: LocalMember, mode: FailoverMode, dns: DnsCache) -> None:
        self._local, self._env, self._mode, self._dns = local, local.environment, mode, dns

    def observe(self, state: DesiredState, servers: Mapping[Member, Endpoint]) -> SentinelReport:
        """Observe the Sentinels without changing anything."""
        spec = self._spec(state)
        view = observe_sentinels(spec, self._resolve(state), servers, *self._dialers())
        return report_sentinels(spec, view)

    def reconcile(
        self,
        state: DesiredState,
        servers: Callable[[], Mapping[Member, Endpoint]],
        *,
        deadline_s: float,
        operation: Operation,
        primary: Member | None = None,
        wanted: Member | None = None,
        routing: Routing = NO_ROUTING,
    ) -> SentinelReport:
        """Reconcile the Sentinels with the desired state, and return the final report.

        Args:
            servers: Returns the members' current endpoints.
            primary: The primary to monitor if the failover mode knows none.
            wanted: The member to switch over to, if any.
            routing: Moves the clients in that switchover.

        Raises as `dataplane.sentinel.apply.reconcile_sentinels`.
        """
        spec = self._spec(state, primary, wanted)
        view = reconcile_sentinels(
            spec,
            lambda: self._resolve(state),
            servers,
            *self._dialers(),
            deadline_s=deadline_s,
            operation=operation,
            monitor_as=Credentials(user=SENTINEL, password=self._sentinel_password(SENTINEL)),
            routing=routing,
        )
        return report_sentinels(spec, view)

    def _spec(self, state: DesiredState, primary: Member | None = None, wanted: Member | None = None) -> SentinelSpec:
        sentinels, primary = _desired_sentinels(state), self._mode.primary or primary
        by_name = {member: Address(self._env.host_of(member), state.port) for member in state.members}
        return SentinelSpec(
            sentinels.name,
            {**by_name, **state.announced},
            len(sentinels.addresses),
            sentinels.quorum,
            primary=primary if primary in state.members else None,
            parameters=sentinels.parameters,
            user=SENTINEL,
            authenticated=True,
            # `pulumi up` has already validated the quorum and shown it in the preview.
            allow_minority_quorum=True,
            requested_primary=wanted,
        )

    def _sentinel_password(self, user: str) -> str:
        return (self._env.sentinel_secret / user).read_bytes().decode()

    def _dialers(self) -> tuple[DirectDialer, DirectDialer]:
        """Return the dialers of the Sentinels and of the servers."""
        credentials = Credentials(OPERATOR, self._sentinel_password(OPERATOR), mounted_certificates(self._env))
        return DirectDialer(credentials), DirectDialer(replace(credentials, password=self._local.password().decode()))

    def _resolve(self, state: DesiredState) -> dict[Member, Endpoint]:
        """Resolve the Sentinels' host names to endpoints. Names that do not resolve are omitted."""
        endpoints: dict[Member, Endpoint] = {}
        for ordinal, at in enumerate(_desired_sentinels(state).addresses):
            member, pod = sentinel(ordinal), at.host.partition(".")[0]
            with suppress(OSError):
                endpoints[member] = Endpoint(member, pod, at.host, self._dns.resolve(at.host), at.port)
        return endpoints


def _desired_sentinels(state: DesiredState) -> SentinelConfig:
    if state.sentinel_config is None:
        raise ValkeyctlError("the desired state lists no Sentinels", remedy="Run `pulumi up` to publish it again.")
    return state.sentinel_config
