"""The interface between the agent and its topology."""

from collections.abc import Mapping
from typing import Protocol

from valkeyctl.agent import http
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.agent.threads import Threads
from valkeyctl.agent.write_pause import Upstream


class AgentTopology(Upstream, Protocol):
    """The topology-specific parts of an agent."""

    local: LocalMember
    peers: Peers
    gate: StartupGate

    @property
    def mode(self) -> FailoverMode | None:
        """Return the failover mode of a replication group, or None in a cluster."""
        ...

    def routes(self) -> Mapping[str, http.Route]:
        """Return the HTTP routes other than the probes, by path."""
        ...

    def start(self, threads: Threads) -> None:
        """Start the threads that handle failover, the preStop hook and reconciles."""
        ...
