"""Requests to the agents: the condition `FailoverReady`, and the replacement of rejected tokens (ADR 11).

The condition is not recorded in the status ConfigMap, because an agent that fails its check may be unable to write it.
"""

import json
import time
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass

from valkeyctl.agent.env import AGENT_PORT, SELF_CHECK_PATH
from valkeyctl.dataplane.connection.pool import MAX_PARALLEL, fan_out
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.view import Condition, Status, join_truncated
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiNotFoundError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.api.portforward import SocketLike, open_tunnel
from valkeyctl.kube.labels import AGENT_CONTAINER, agent_name
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.workloads import name_of
from valkeyctl.kube.records.serialization import decode
lazy from valkeyctl.agent.metrics.selfcheck import Problem

FAILOVER_READY = "FailoverReady"
CHECK_TIMEOUT_S = 8.0
"""Seconds for an agent to respond with the result of its check."""
CONFIRM_AFTER_S = 1.0
"""Seconds before a failed check is repeated. Only a second failure is reported."""
TOKEN_LIFETIME_S = 7200
"""The lifetime of a replacement token in seconds. The kubelet renews the mounted one within an hour."""
REPLACE_TIMEOUT_S = 60.0
"""Seconds for all agents to confirm a valid token, once one was rejected."""
_WAIT_REMEDY = "Alternatively, wait until the kubelet renews the tokens, within an hour. Delete no Pod until then."
_MAX_RESPONSE_BYTES = 1 << 16


def agent_runs(pod: Object) -> bool:
    """Return whether the Pod has an address, and its status shows the agent container as running."""
    status: Object = pod.get("status") or {}
    sidecars: list[Object] = status.get("initContainerStatuses") or []
    running = any(c.get("name") == AGENT_CONTAINER and "running" in (c.get("state") or {}) for c in sidecars)
    return running and bool(status.get("podIP"))


class AgentRefusedError(ValueError):
    """An agent has responded with a status other than 200."""


def request_agent(stream: SocketLike, path: str, body: str = "") -> object:
    """Send a request to an agent, close the stream, and return the JSON response. Raises OSError or ValueError."""
    response = b""
    with closing(stream):
        stream.sendall(f"POST {path} HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        while len(response) < _MAX_RESPONSE_BYTES and (chunk := stream.recv(4096)):
            response += chunk
            head, has_head, document = response.partition(b"\r\n\r\n")
            if has_head and not head.startswith(b"HTTP/1.1 200"):
                raise AgentRefusedError("the agent refused the request")
            with suppress(ValueError):  # A complete document ends the response, even if the stream stays open.
                return json.loads(document)
    raise ValueError("the agent did not respond with JSON")


@dataclass(frozen=True)
class AgentChecks:
    """The results of the agents' checks. `problems` has the description of each `Problem`, by Pod.

    It lacks the Pods that cannot be reached by port-forward, and those whose agent returns no valid result.
    """

    problems: Mapping[str, Mapping[str, str]]

    @property
    def rejected(self) -> list[str]:
        """The Pods whose token the API server rejects."""
        return [pod for pod, problems in self.problems.items() if Problem.TOKEN in problems]

    @property
    def authenticated(self) -> set[str]:
        """The Pods whose token the API server is known to accept."""
        doubts = {Problem.TOKEN, Problem.API, Problem.HUNG}
        return {pod for pod, problems in self.problems.items() if doubts.isdisjoint(problems)}

    @property
    def confirms_tokens(self) -> bool:
        """Whether some agents have responded, and the API server accepts the tokens of all those."""
        return bool(self.problems) and self.authenticated == set(self.problems)

    def conditions(self, *, is_ready: bool, can_fail_over: bool = False) -> tuple[Condition, ...]:
        """Return `FailoverReady`, or () if it does not apply. Pure.

        Unless the instance `is_ready`, missing members explain all problems but those with the API server. The
        condition is True only if the spec `can_fail_over`.
        """
        pods_by_problem: dict[tuple[str, str], list[str]] = {}
        for pod, problems in self.problems.items():
            for reason, text in problems.items():
                if is_ready or reason in (Problem.TOKEN, Problem.PERMISSION, Problem.API):
                    pods_by_problem.setdefault((reason, text), []).append(pod)
        if pods_by_problem:
            message = join_truncated(f"{join_names(pods, 3)}: {text}" for (_, text), pods in pods_by_problem.items())
            message = f"a failover may not work: {message}. See docs/runbook.md#valkeynotfailoverready"
            return (Condition(FAILOVER_READY, Status.FALSE, next(iter(pods_by_problem))[0], message),)
        is_known = is_ready and can_fail_over and self.problems
        return (Condition(FAILOVER_READY, Status.TRUE, "AgentsReady"),) if is_known else ()


def check_agents(api: Api, namespace: str, pods: Collection[str]) -> AgentChecks:
    """Let the agents of these Pods check whether they could do their part in a failover. Read-only. Never raises."""

    def check(pods: Collection[str]) -> Mapping[str, Mapping[str, str] | None]:
        return fan_out(
            pods,
            lambda pod: _request_check(api, namespace, pod),
            max_parallel=MAX_PARALLEL,
            timeout_s=2 * CHECK_TIMEOUT_S,
            on_timeout=lambda _pod: None,
        )

    results = check(sorted(pods))
    if failed := [pod for pod, problems in results.items() if problems]:
        time.sleep(CONFIRM_AFTER_S)
        results = {**results, **check(failed)}
    return AgentChecks({pod: problems for pod, problems in results.items() if problems is not None})


def _request_check(api: Api, namespace: str, pod: str, token: str = "") -> Mapping[str, str] | None:
    with suppress(OSError, ValueError):
        tunnel = open_tunnel(api, namespace, pod, AGENT_PORT, CHECK_TIMEOUT_S)
        try:
            return decode(Mapping[str, str], request_agent(tunnel, SELF_CHECK_PATH, token))
        except TimeoutError:
            return {Problem.HUNG: f"the agent did not respond within {CHECK_TIMEOUT_S:g} s"}
    return None


def replace_rejected_tokens(discovery: MemberDiscovery, operation: Operation) -> int:
    """Give each agent whose token is rejected a new one, and return their number. Idempotent.

    Replacing the Pods would not be safe: a primary that cannot renew its Lease stops accepting writes as soon as one
    replica is missing. If one token is rejected, all probably are, so agents that do not report are then awaited.

    Raises BlockedError, KubeError, or the errors of `operation`.
    """
    api = discovery.api
    namespace = discovery.namespace
    replaced = set[str]()
    pending = set[str]()
    checks = AgentChecks({})
    for _ in Poll("the agents to use their new tokens", REPLACE_TIMEOUT_S, CONFIRM_AFTER_S, operation):
        found = [pod for pod in discovery.pods() if pod.get("status", {}).get("podIP") and not terminating(pod)]
        pods = set(map(name_of, found))
        # While an agent is down, another container of its Pod can listen on its port and request a token.
        checks = check_agents(api, namespace, [name_of(pod) for pod in found if agent_runs(pod)])
        for pod in checks.rejected:
            operation.check_interrupted()
            if (problems := _request_check(api, namespace, pod, _request_token(discovery, pod))) is not None:
                checks = AgentChecks({**checks.problems, pod: problems})
            replaced.add(pod)
        if not (replaced and (pending := pods - checks.authenticated)):
            return len(replaced)
    if checks.rejected:
        raise BlockedError(
            f"the API server still rejects the tokens of {join_names(checks.rejected)}",
            where=discovery.instance,
            remedy=f"Check the agents' logs, and run `pulumi up` again. {_WAIT_REMEDY}",
        )
    operation.warn(f"the tokens of {join_names(sorted(pending))} could not be checked; run `pulumi up` again later")
    return len(replaced)


def _request_token(discovery: MemberDiscovery, pod: str) -> str:
    """Return a new token of the agents' ServiceAccount that is bound to `pod`. Raises BlockedError or KubeError."""
    account = path_of("v1", "serviceaccounts", discovery.namespace, agent_name(discovery.instance))
    spec = {"expirationSeconds": TOKEN_LIFETIME_S, "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": pod}}
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
    try:
        return str(discovery.api.create(f"{account}/token", request)["status"]["token"])
    except (ApiForbiddenError, ApiNotFoundError) as error:
        grant = f"Grant `create` on `serviceaccounts/token`, and run `pulumi up` again. {_WAIT_REMEDY}"
        raise BlockedError(
            f"cannot replace the rejected token of Pod {pod}",
            where=discovery.instance,
            cause=error.cause,
            remedy=grant if isinstance(error, ApiForbiddenError) else "Run `pulumi up --refresh`.",
        ) from error
