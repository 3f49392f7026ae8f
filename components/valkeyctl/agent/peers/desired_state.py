"""The desired state as the agent knows it: from the mounted ConfigMap, or from the API server."""

from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache

from valkeyctl.agent.env import Environment
from valkeyctl.agent.peers.client import Peers
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.kube.records.desired_state import KEY, DesiredGroup, DesiredState, SourceConfig, parse_desired_state

SOURCE_MARKER = "has-source"
"""The file that exists while the API server's copy has a source. It outlives the agent, and the mounted copy may not
have that source yet when the agent restarts. A fenced server could then start writable."""


def read_mounted_state(environment: Environment) -> DesiredState | None:
    """Return the mounted desired state, which may be a minute old, or None if it is missing or invalid."""
    try:
        return _parse(environment.desired_state_file.read_text(), environment.instance)
    except OSError, ValkeyctlError:
        return None


def has_source(environment: Environment, known: SourceConfig | None) -> bool:
    """Return whether a source is `known`, or set in the desired state that was last read from the API server."""
    return known is not None or (environment.run / SOURCE_MARKER).exists()


def may_have_data(environment: Environment) -> bool:
    """Return whether the instance or its source may have data. Only a first deployment without a source has none."""
    mounted = read_mounted_state(environment)
    return mounted is None or mounted.formed or has_source(environment, mounted.source)


@lru_cache(maxsize=1)  # The file is read many times per second, and rarely changes.
def _parse(text: str, instance: str) -> DesiredState | None:
    return parse_desired_state({"data": {KEY: text}}, instance)


class DesiredStateCache:
    """The latest known desired state of a replication group. Thread-safe.

    A copy from the API server takes precedence over the mounted file, which may be a minute old, until that file
    changes. The last state is kept if the file disappears, so that failover continues after an interrupted destroy.
    """

    def __init__(self, environment: Environment, peers: Peers) -> None:
        self._environment = environment
        self._peers = peers
        self._marker = environment.run / SOURCE_MARKER
        self._from_api: DesiredGroup | None = None
        self._mounted: DesiredGroup | None = None
        self._mounted_at_read: DesiredGroup | None = None
        self.empty = False
        """Whether the instance's status, when last read, reported a dataset without keys."""

    def store(self, state: DesiredState | None) -> None:
        """Store a desired state that was read from the API server. None and a cluster's state are ignored."""
        if state is not None and state.replication is not None:
            self._from_api, self._mounted_at_read = state.as_group, self._read_mounted()
            with suppress(OSError):
                if state.replication.source is None:
                    self._marker.unlink(missing_ok=True)
                else:
                    self._marker.touch()

    @property
    def current(self) -> DesiredGroup | None:
        """Return the latest known desired state, or None if there is none."""
        mounted = self._read_mounted()
        return mounted if self._from_api is None or mounted != self._mounted_at_read else self._from_api

    @property
    def members(self) -> tuple[Member, ...]:
        """Return the members in the spec, or none if the spec is unknown."""
        desired = self.current
        return desired.members if desired is not None else ()

    @property
    def has_source(self) -> bool:
        """Return whether the instance replicates a server outside it, as far as is known."""
        desired = self.current
        return has_source(self._environment, desired and desired.replication.source)

    @property
    def others(self) -> tuple[Member, ...]:
        """Return the members in the spec other than this one."""
        return tuple(member for member in self.members if member != self._environment.member)

    @property
    def external(self) -> Mapping[Member, Address]:
        """Return the addresses that members announce for outside Sentinel clients. Each has a different host."""
        desired = self.current
        return desired.announced if desired is not None else {}

    def address_of(self, member: Member) -> Address:
        """Return the address that a member should announce, and under which replicas should follow it."""
        env = self._environment
        return self.external.get(member) or Address(env.host_of(member), env.client_port)

    def member_at(self, host: str | None) -> Member | None:
        """Return the member with this host name or IP address, or None if it is foreign or `host` is None."""
        if host is None:
            return None
        named = self._environment.member_of(host)
        if named is not None:
            return named
        if host == self._environment.address:
            return self._environment.member
        external = ((member, address.host) for member, address in self.external.items())
        hosts = (*self._peers.addresses().items(), *external)
        return next((member for member, known in hosts if known == host), None)

    def _read_mounted(self) -> DesiredGroup | None:
        state = read_mounted_state(self._environment)
        if state is not None and state.replication is not None:
            self._mounted = state.as_group
        return self._mounted
