"""Connections to the Sentinels that monitor a replication group."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from valkeyctl.dataplane.connection.client import Credentials, Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.model import EndpointSource, Member
from valkeyctl.dataplane.sentinel.apply import MonitorReconciler
from valkeyctl.dataplane.sentinel.model import SentinelOutcome, SentinelSpec
from valkeyctl.dataplane.sentinel.observe import query_sentinels
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import SecretMissingError, UntrustedStatusError
from valkeyctl.kube.api.portforward import dialer_for
from valkeyctl.kube.labels import monitored_name, sentinel_set_name, status_name, system_secret_name
from valkeyctl.kube.pods.discovery import SentinelDiscovery
from valkeyctl.kube.records.desired_state import GroupMembers, SentinelConfig
from valkeyctl.kube.secrets import read_credentials


def trusted_sentinel_config(config: SentinelConfig | None, namespace: str, instance: str) -> SentinelConfig | None:
    """Validate and return the Sentinel configuration that was read from an instance's status.

    Agents can write the status. A compromised agent could name any Secret in the namespace and a host that the attacker
    controls, and a user with wider permissions would then read that Secret and send it there. So only the Sentinel
    set's own system Secret is accepted.

    Raises:
        UntrustedStatusError: The master name, the namespace or a Secret is not the expected one.
    """
    if config is None:
        return None
    secrets = {
        reference.get("secretName") for reference in (config.credentials, config.monitor_as) if reference is not None
    }
    # Only the owner of a set can have a `primaryName`, which has no dot. The names of all other instances have one.
    is_custom_name = config.set_name == sentinel_set_name(instance) and "." not in config.name
    is_own = config.namespace == namespace and (is_custom_name or config.name == monitored_name(instance, namespace))
    if not is_own or secrets - {system_secret_name(config.set_name)}:
        raise UntrustedStatusError(
            f"ConfigMap {status_name(instance)} references Sentinels or a Secret that do not belong to the instance",
            where=instance,
            remedy="Find out who modified the ConfigMap, then delete it. `pulumi up` recreates it.",
        )
    return config


@dataclass(frozen=True)
class SentinelAccess:
    """Everything needed to reconcile a group's Sentinels: spec, discovery, dialer and monitoring credentials.

    Attributes:
        pool: Open connections for `observe`, which otherwise opens its own.
    """

    config: SentinelConfig
    spec: SentinelSpec
    discovery: SentinelDiscovery
    dialer: Dialer
    monitor_as: Credentials
    pool: ConnectionPool | None = None

    def observe(self, timeout_s: float) -> Mapping[Member, SentinelOutcome]:
        """Query each Sentinel once, for at most `timeout_s` seconds. Read-only. Raises KubeError."""
        if self.pool is not None:
            return query_sentinels(self.pool, self.spec, self.discovery())
        with ConnectionPool(self.dialer, timeout_s=timeout_s) as pool:
            return query_sentinels(pool, self.spec, self.discovery())

    def reconciler(self, servers: EndpointSource, dialer: Dialer) -> MonitorReconciler:
        """Return the reconciler of these Sentinels and the `servers` that `dialer` reaches. It connects on demand."""
        sentinel_pool, server_pool = (ConnectionPool(one, timeout_s=TIMEOUT_S) for one in (self.dialer, dialer))
        return MonitorReconciler(self.spec, self.discovery, servers, sentinel_pool, server_pool, self.monitor_as)


def sentinel_access_of(
    config: SentinelConfig,
    members: GroupMembers,
    api: Api,
    transport: str,
    servers: Credentials,
    watched: SentinelDiscovery | None = None,
) -> SentinelAccess:
    """Read the Sentinels' credentials, and set up their discovery and dialer.

    `servers` is this program's credentials for the servers. An update passes its `watched` discovery. Raises
    SecretMissingError if a Secret is missing, and KubeError if a request fails.
    """
    credentials = _sentinel_credentials(config, api, members.namespace, servers)
    monitor_as = servers if config.monitor_as is None else read_credentials(api, members.namespace, config.monitor_as)
    discovery = watched or SentinelDiscovery(api, config.namespace, config.set_name, config.port)
    spec = SentinelSpec(
        name=config.name,
        servers=members.addresses,
        sentinels=config.replicas,
        quorum=config.quorum,
        parameters=config.parameters,
        authenticated=bool(monitor_as.password),
        ids=config.ids,
        leaving=tuple(member for member in discovery.existing_members() if member.ordinal >= config.replicas),
    )
    return SentinelAccess(
        config, spec, discovery, dialer_for(transport, api, config.namespace, credentials), monitor_as
    )


def _sentinel_credentials(watch: SentinelConfig, api: Api, namespace: str, servers: Credentials) -> Credentials:
    """Read the credentials for authenticating to the Sentinels and verifying their certificates.

    If their TLS Secret was deleted after `watch` was recorded, use the servers' certificates, which have the same CA.
    """
    try:
        return read_credentials(api, namespace, watch.credentials, "sentinel")
    except SecretMissingError:
        if servers.certificates is None or watch.credentials is None or not watch.credentials.get("tls"):
            raise
        credentials = read_credentials(api, namespace, {**watch.credentials, "tls": None}, "sentinel")
        return replace(credentials, certificates=servers.certificates)


def previous_sentinel_access_of(
    config: SentinelConfig | None, members: GroupMembers, api: Api, transport: str, servers: Credentials
) -> SentinelAccess | None:
    """Call `sentinel_access_of` for the Sentinels that previously monitored the group.

    Returns None if there were none, or if they have been deleted, in which case their Secret may be gone too.
    """
    if config is None or not SentinelDiscovery(api, config.namespace, config.set_name).existing_members():
        return None
    return sentinel_access_of(config, members, api, transport, servers)
