"""The agent's copy of a replication group's desired state, and the mapping of addresses to members."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.sentinel_client import SentinelQuorum
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.desired_state import KEY, DesiredState, parse_desired_state


class DesiredStateCache:
    """The latest known desired state of a replication group. Thread-safe.

    A copy from the API server takes precedence over the mounted file, which may be a minute old, until that file
    changes.
    """

    def __init__(self, environment: Environment, addresses: Callable[[], Mapping[Member, str]]) -> None:
        """Create an empty cache. `addresses` returns the known addresses of the other members."""
        self._environment = environment
        self._addresses = addresses
        self._from_api: DesiredState | None = None
        self._mounted_at_read: DesiredState | None = None
        self.empty = False
        """Whether the instance's status, when last read, reported a dataset without keys."""

    def learn(self, declared: DesiredState | None) -> None:
        """Store a desired state that was read from the API server. None and a cluster's state are ignored."""
        if declared is not None and declared.replication is not None:
            self._from_api, self._mounted_at_read = declared, self._read_mounted()

    @property
    def declared(self) -> DesiredState | None:
        """Return the latest known desired state, or None if there is none."""
        mounted = self._read_mounted()
        return mounted if self._from_api is None or mounted not in (None, self._mounted_at_read) else self._from_api

    @property
    def members(self) -> tuple[Member, ...]:
        """Return the members in the spec, or none if the spec is unknown."""
        declared = self.declared
        return declared.members if declared is not None else ()

    @property
    def others(self) -> tuple[Member, ...]:
        """Return the members in the spec other than this one."""
        return tuple(member for member in self.members if member != self._environment.member)

    def member_at(self, host: str) -> Member | None:
        """Return the member with this host name or IP address, or None if it is foreign."""
        named = self._environment.member_named(host)
        if named is not None:
            return named
        if host == self._environment.address:
            return self._environment.member
        return next((member for member, address in self._addresses().items() if address == host), None)

    def named_by(self, found: SentinelQuorum) -> Member | None:
        """Return the primary in the Sentinels' newest configuration, or None if it is uncertain or foreign."""
        return self.member_at(found.named.host) if found.is_sure and found.named is not None else None

    def _read_mounted(self) -> DesiredState | None:
        try:
            text = self._environment.declared.read_text()
            state = parse_desired_state({"data": {KEY: text}}, self._environment.instance)
        except (OSError, ValkeyctlError):
            return None
        return state if state is not None and state.replication is not None else None
