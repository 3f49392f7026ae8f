"""The requests to the primary's agent to run a switchover, so that no client waits for this process (ADR 14).

`request_promotion` names only the target, and the agent does the rest. `SwitchoverDelegate` sends a complete plan, for
an agent that may be of an earlier release, or configured for another failover mode, as in a rollout.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field

from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, PooledServer
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.errors import ConnectFailedError, ReplyError, ValkeyctlError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.replication.clients import PlannedSwitchover
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.portforward import DIRECT, open_tunnel
from valkeyctl.kube.records.delegation import PATH, PROMOTION_PATH, Delegation, DelegationResult, PromotionRequest
from valkeyctl.kube.records.serialization import decode
from valkeyctl.operations.steps.pods.agents import AgentRefusedError, request_agent

RESPONSE_TIMEOUT_S = 20.0
"""Seconds for the agent to start and finish a planned switchover."""
PROMOTION_TIMEOUT_S = 30.0
"""Seconds for the agent to respond to `request_promotion`, which exceeds its own limits for a switchover."""


class UnknownResultError(ValkeyctlError):
    """An agent may have received a request for a switchover, but has not responded. It may still be running it."""


def request_promotion(api: Api, namespace: str, transport: str, primary: PooledServer, target: Member) -> str:
    """Let the agent of `primary` switch over to `target`. Return why it has not, or "" once its server is a replica.

    Raises UnknownResultError, or the errors of `Server.call` before anything has changed.
    """
    endpoint = primary.endpoint
    with ThreadPoolExecutor(max_workers=1) as background:
        issued_at = background.submit(_server_time, primary)
        try:
            if transport == DIRECT:
                stream = open_tcp(endpoint.address, AGENT_PORT, TIMEOUT_S)
            else:
                stream = open_tunnel(api, namespace, endpoint.pod, AGENT_PORT, TIMEOUT_S)
        except OSError as error:
            return f"the agent cannot be reached: {error}"
    with closing(stream):
        stream.settimeout(PROMOTION_TIMEOUT_S)
        request = PromotionRequest(endpoint.member, target, issued_at.result())
        body = request.signed((primary.pool.credentials.password or "").encode())
        try:
            return decode(DelegationResult, request_agent(stream, PROMOTION_PATH, body)).problem
        except AgentRefusedError:
            return "the agent refused the request, as it does until it has read a rotated password"
        except ConnectionRefusedError:
            return "the agent is not running"
        except (OSError, ValueError) as error:
            raise UnknownResultError(
                f"the result of the switchover from {endpoint.member} to {target} is unknown",
                cause=f"the agent of {endpoint.pod} did not respond: {error}",
                remedy=agent_log_remedy(namespace, endpoint),
            ) from error


def agent_log_remedy(namespace: str, primary: Endpoint) -> str:
    """Return the remedy for a switchover that the agent of `primary` has not completed."""
    status = f"valkeyctl status {primary.instance} -n {namespace}"
    return f"See `kubectl -n {namespace} logs {primary.pod} -c agent` and `{status}`."


def _server_time(server: PooledServer) -> float:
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
        body = Delegation(planned, _server_time(primary)).signed(password.encode())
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
