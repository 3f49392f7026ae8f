"""The request to the primary's agent to run a switchover, so that no client waits for this process (ADR 14)."""

from dataclasses import dataclass, field

from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, PooledServer
from valkeyctl.dataplane.errors import ConnectFailedError, ReplyError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.replication.clients import PlannedSwitchover
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.portforward import open_tunnel
from valkeyctl.kube.records.delegation import PATH, Delegation, DelegationResult
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.steps.pods.agents import AgentRefusedError, request_agent

RESPONSE_TIMEOUT_S = 20.0
"""Seconds for the agent to start and finish a switchover."""


def server_time(server: PooledServer) -> float:
    """Return the Unix time on a server's clock, which its agent shares. Raises as `Server.call`."""
    return int(parse_info(server.call(("INFO", "server"))[0])["server_time_usec"]) / 1e6


@dataclass
class SwitchoverDelegate:
    """The sender of the switchovers of one operation to the agents in `namespace`."""

    api: Api
    namespace: str
    _unresponsive_pods: set[str] = field(default_factory=set[str])

    def run(self, planned: PlannedSwitchover, primary: PooledServer) -> bool:
        """Let the agent of `primary` switch over. Return False if it is down or refuses.

        Raises:
            ReplyError: The agent's attempt has failed.
            UnreachableError: The outcome is unknown. An agent that has not responded gets no further request.
        """
        pod = primary.endpoint.pod
        password = primary.pool.credentials.password
        if password is None or pod in self._unresponsive_pods:
            return False
        body = Delegation(planned, server_time(primary)).signed(password.encode())
        try:
            tunnel = open_tunnel(self.api, self.namespace, pod, AGENT_PORT, TIMEOUT_S)
        except OSError:
            return False
        tunnel.settimeout(RESPONSE_TIMEOUT_S)
        try:
            result = decode(DelegationResult, request_agent(tunnel, PATH, body))
        except AgentRefusedError, ConnectionRefusedError:
            return False
        except (OSError, ValueError) as error:
            self._unresponsive_pods.add(pod)
            raise ConnectFailedError("the agent did not report the result", where=pod, cause=str(error)) from error
        if result.problem:
            raise ReplyError(result.problem, where=pod)
        return True
