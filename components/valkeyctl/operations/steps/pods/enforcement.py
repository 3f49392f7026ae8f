"""Detection of a network plugin that does not enforce NetworkPolicy, and so leaves the cluster bus open (ADR 9).

No Kubernetes object shows this, so the agents test it; see `agent/peers/enforcement.py`.
"""

from collections.abc import Sequence
from contextlib import suppress

from valkeyctl.agent.env import AGENT_PORT, CLOSED_PORT
from valkeyctl.agent.peers import enforcement
from valkeyctl.agent.peers.enforcement import Enforcement
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, terminating
from valkeyctl.kube.api.portforward import open_tunnel
from valkeyctl.kube.network_policies import may_admit, read_ingress_policies
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.selectors import selects
from valkeyctl.kube.pods.workloads import name_of
from valkeyctl.kube.records.serialization import decode
from valkeyctl.kube.secrets import mounted_certificates
from valkeyctl.operations.steps.pods.agents import agent_runs, request_agent

NETWORK_POLICY_ENFORCED = "NetworkPolicyEnforced"
_REQUEST_TIMEOUT_S = 3 * enforcement.REPLY_TIMEOUT_S
#: Seconds to wait for a result. The agents have one after `SETTLE_S`, unless one of them restarts.
_RESULT_TIMEOUT_S = 2 * enforcement.SETTLE_S
_MAX_AGENTS = 2
#: Repeats of a test without a result. The agents of a new cluster learn their peers' addresses within seconds.
_MAX_INCONCLUSIVE = 30
_RISK = "any Pod can join the cluster and claim its slots, because the cluster bus has no password"
_RISK_WITH_TLS = "any client with a certificate can join the cluster and claim its slots"
_GUIDE = "docs/how-to/restrict-traffic.md#enforcement"


def require_enforcement(discovery: MemberDiscovery, operation: Operation) -> None:
    """Stop the update of a cluster whose bus relies on a NetworkPolicy that has no effect. Read-only.

    Returns at the first blocked connection, so it waits only while the plugin admits everything. It only warns if the
    test is not possible. Raises BlockedError, KubeError, or the errors of `operation`.
    """
    pods = _running_pods(discovery)
    obstacle = _obstacle(discovery, pods)
    if not obstacle:
        result = _await_result(discovery, pods, operation)
        if result is Enforcement.ENFORCED:
            return
        if result is Enforcement.NOT_ENFORCED:
            raise _not_enforced(discovery.instance, has_tls=_has_tls(pods))
        obstacle = "no agent returned a result"
    operation.warn(f"cannot test whether the network plugin protects the cluster bus: {obstacle}. See {_GUIDE}")


def enforcement_conditions(discovery: MemberDiscovery) -> list[Condition]:
    """Return a false condition if the NetworkPolicy of a cluster is shown to have no effect. Never raises."""
    with suppress(KubeError):
        pods = _running_pods(discovery)
        if not _obstacle(discovery, pods) and _request_test(discovery, pods) is Enforcement.NOT_ENFORCED:
            risk = _RISK_WITH_TLS if _has_tls(pods) else _RISK
            message = f"the network plugin does not enforce the NetworkPolicy, so {risk}. See {_GUIDE}"
            return [Condition(NETWORK_POLICY_ENFORCED, Status.FALSE, Enforcement.NOT_ENFORCED.value, message)]
    return []


def _running_pods(discovery: MemberDiscovery) -> list[Object]:
    return [pod for pod in discovery.pods() if agent_runs(pod) and not terminating(pod)]


def _has_tls(pods: Sequence[Object]) -> bool:
    return any(map(mounted_certificates, pods))


def _obstacle(discovery: MemberDiscovery, pods: Sequence[Object]) -> str:
    """Return why a connection between two of the Pods to `CLOSED_PORT` would prove nothing, or "". Raises KubeError."""
    if len(pods) <= 1:
        return "the test needs two Pods"
    members = [pod["metadata"]["labels"] for pod in pods]
    policies = read_ingress_policies(discovery.api, discovery.namespace)
    selecting = [policy for policy in policies if any(selects(policy.selector, labels) for labels in members)]
    if not any(policy.name == discovery.instance for policy in selecting):
        return f"no NetworkPolicy {discovery.instance} selects the Pods"
    for policy in selecting:
        rules = policy.rules_for(CLOSED_PORT, {})
        if any(may_admit(rule, labels, discovery.namespace) for rule in rules for labels in members):
            return f"NetworkPolicy {policy.name} may admit the members to port {CLOSED_PORT}, which the test uses"
    return ""


def _await_result(discovery: MemberDiscovery, pods: Sequence[Object], operation: Operation) -> Enforcement | None:
    """Repeat the test while a result can be expected, and return the last response."""
    result = None
    inconclusive = 0
    for _ in Poll("the network plugin to enforce the NetworkPolicy", _RESULT_TIMEOUT_S, POLL_S, operation):
        result = _request_test(discovery, pods)
        if result is Enforcement.UNKNOWN and inconclusive < _MAX_INCONCLUSIVE:
            inconclusive += 1
        elif result is not Enforcement.PENDING:
            break
    return result


def _request_test(discovery: MemberDiscovery, pods: Sequence[Object]) -> Enforcement | None:
    """Return the result of the first agent that has one, or None if no agent responds."""
    result = None
    for pod in pods[:_MAX_AGENTS]:
        with suppress(OSError, ValueError):
            tunnel = open_tunnel(discovery.api, discovery.namespace, name_of(pod), AGENT_PORT, _REQUEST_TIMEOUT_S)
            result = decode(Enforcement, request_agent(tunnel, enforcement.PATH))
            if result is not Enforcement.UNKNOWN:
                break
    return result


def _not_enforced(instance: str, *, has_tls: bool) -> BlockedError:
    if has_tls:
        alternative = "remove `networking.tls.clientAuth`, and give the users passwords."
    else:
        alternative = (
            "remove the instance for one `pulumi up`, and add it again with `networking.tls`, with which the bus "
            "requires a certificate. To accept the risk, set `networking.policy: {enabled: false}`."
        )
    return BlockedError(
        f"the network plugin does not enforce NetworkPolicy, so {_RISK_WITH_TLS if has_tls else _RISK}",
        where=instance,
        cause=f"{enforcement.SETTLE_S:.0f} s after a member's start, its port {CLOSED_PORT} accepts connections that "
        f"NetworkPolicy {instance} denies",
        remedy="Enable NetworkPolicy in the network plugin (docs/platforms.md), and run `pulumi up` again. "
        f"Alternatively, {alternative}",
    )
