"""The NetworkPolicies of servers, Sentinels and Jobs. The rules are in API format, because users' peers are mixed in.

Kubelet probes and port-forwards need no rule: Kubernetes always allows traffic from a Pod's own node.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import pulumi

from valkeyctl.agent.env import AGENT_PORT, CLOSED_PORT, EXPORTER_PORT, METRICS_PORT
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.kube.labels import MANAGED_BY_LABEL, NAME_LABEL, PART_OF_LABEL, SENTINEL_NAME, bus_port, job_selector

from ...args.access import NODE_PORT, Access
from ...args.networking import ApiServerEgress, Networking, NetworkPolicy, NetworkPolicyPeer
from ...args.search import COORDINATOR_PORT
from ..metadata import selector

if TYPE_CHECKING:
    from pulumi_kubernetes.networking.v1 import NetworkPolicySpecArgsDict

Rule = dict[str, Any]

#: The ports of most API servers. A NetworkPolicy sees the endpoint's port, not that of the Service `kubernetes`.
API_SERVER_PORTS = (443, 6443)
#: The default `--service-node-port-range` of the API server.
NODE_PORT_RANGE = (30000, 32767)


def _pods(labels: Mapping[str, str]) -> list[Rule]:
    return [{"podSelector": {"matchLabels": dict(labels)}}]


def _tcp(*ports: int) -> list[Rule]:
    return [{"port": port, "protocol": "TCP"} for port in ports]


# Servers and Sentinels admit each other throughout the namespace. A shared set does not know its instances, and the
# former Sentinels of an instance keep monitoring it until late in the update that replaces or removes them.
_SERVERS, _SENTINELS = (
    _pods({NAME_LABEL: name, PART_OF_LABEL: "valkey", MANAGED_BY_LABEL: "pulumi"}) for name in ("valkey", SENTINEL_NAME)
)

_DNS: Sequence[Rule] = (
    # To any address, because a node-local cache or a provider's resolver is not a Pod.
    {"ports": [{"port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]},
    {
        "to": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "openshift-dns"}}}],
        "ports": [{"port": 5353, "protocol": protocol} for protocol in ("UDP", "TCP")],
    },
)


def server_policy_spec(
    instance: str,
    networking: Networking,
    *,
    cluster: bool,
    exporter: bool,
    jobs: bool = False,
    member_ports: Sequence[Rule] = (),
) -> NetworkPolicySpecArgsDict:
    """Return a NetworkPolicy that admits `policy.clients` and `policy.scrapers` to their ports, and the members.

    This protects the cluster bus, which has no authentication, and the agents' peer API. Members can reach each other
    on `member_ports`, or else on any port. With `jobs`, the instance's Jobs are clients too.
    """
    members = selector(instance)
    policy = networking.policy
    metrics_ports = (EXPORTER_PORT, METRICS_PORT) if exporter else (METRICS_PORT,)
    # kube-router admits a connection that either rule matches, so the egress rule must not be the wider one.
    among_members = {"ports": list(member_ports)} if member_ports else {}
    ingress = [
        *_open_to(policy.clients, CLIENT_PORT),
        {"from": _pods(members), **among_members},
        *_open_to(policy.scrapers, *metrics_ports),
    ]
    if jobs and policy.clients is not None:
        ingress.append({"from": _pods(job_selector(instance)), "ports": _tcp(CLIENT_PORT)})
    egress = [{"to": _pods(members), **among_members}, _api_server_rule(policy.api_server or ApiServerEgress())]
    if not cluster:
        egress.append({"to": _SENTINELS, "ports": _tcp(SENTINEL_PORT)})
        if policy.clients is not None:
            ingress.append({"from": _SENTINELS, "ports": _tcp(CLIENT_PORT)})
    return _policy_spec(members, policy, ingress, [*egress, *_to_exposed_servers(networking.access)])


def all_but_closed_port(instance: str, namespace: pulumi.Input[str], *, search: bool) -> list[Rule]:
    """Return every TCP port except `CLOSED_PORT`, on which the agents of a cluster test that the policy is enforced.

    The ports that the members need are also listed one by one, because some network plugins ignore `endPort`.
    `search` is whether that includes the coordinator of valkey-search.
    """
    if isinstance(namespace, str):
        bus: pulumi.Input[int] = bus_port(instance, namespace)
    else:
        bus = pulumi.Output.from_input(namespace).apply(lambda known: bus_port(instance, known))
    needed = [CLIENT_PORT, AGENT_PORT, COORDINATOR_PORT] if search else [CLIENT_PORT, AGENT_PORT]
    others = {"port": 1, "endPort": CLOSED_PORT - 1, "protocol": "TCP"}
    return [*_tcp(*needed), {"port": bus, "protocol": "TCP"}, others]


def source_policy_spec(instance: str, networking: Networking, port: int) -> NetworkPolicySpecArgsDict:
    """Return an egress NetworkPolicy that also opens a source's `port`, and the usual target port of its Service.

    It repeats the servers' own egress rules, because it outlives them in an update that turns `policy.egress` off.
    """
    own: Any = server_policy_spec(instance, networking, cluster=False, exporter=False).get("egress")
    rules: list[Any] = [*own, {"ports": _tcp(*sorted({port, CLIENT_PORT}))}]
    return {"pod_selector": {"match_labels": selector(instance)}, "policy_types": ["Egress"], "egress": rules}


def sentinel_policy_spec(
    labels: Mapping[str, str], networking: Networking, *, exporter: bool
) -> NetworkPolicySpecArgsDict:
    """Return a NetworkPolicy that opens the port of the Sentinels with `labels` to `policy.clients` and the agents.

    The exporter's port is open to `policy.scrapers`.
    """
    policy = networking.policy
    ingress = _open_to(policy.clients, SENTINEL_PORT)
    if policy.clients is not None:
        ingress.append({"from": [*_pods(labels), *_SERVERS], "ports": _tcp(SENTINEL_PORT)})
    if exporter:
        ingress += _open_to(policy.scrapers, EXPORTER_PORT)
    egress = [{"to": _pods(labels), "ports": _tcp(SENTINEL_PORT)}, {"to": _SERVERS, "ports": _tcp(CLIENT_PORT)}]
    return _policy_spec(labels, policy, ingress, [*egress, *_to_exposed_servers(networking.access)])


def job_policy_spec(instance: str, policy: NetworkPolicy, ports: Iterable[int]) -> NetworkPolicySpecArgsDict:
    """Return a NetworkPolicy that admits nothing to the instance's Jobs.

    With `policy.egress`, they can reach the servers, the API server, and the TCP `ports` of any address, because a
    NetworkPolicy cannot select an endpoint by its DNS name.
    """
    outside = _tcp(*sorted(set(ports)))
    egress = [
        {"to": _pods(selector(instance)), "ports": _tcp(CLIENT_PORT)},
        _api_server_rule(policy.api_server or ApiServerEgress()),
    ]
    if outside:  # A rule with empty `ports` would allow all ports.
        egress.append({"ports": outside})
    return _policy_spec(job_selector(instance), policy, [], egress)


def job_ingress_policy_spec(instance: str, servers: str) -> NetworkPolicySpecArgsDict:
    """Return a NetworkPolicy that also admits the Jobs of `instance` to the isolated instance `servers`."""
    ingress: list[Any] = [{"from": _pods(job_selector(instance)), "ports": _tcp(CLIENT_PORT)}]
    return {"pod_selector": {"match_labels": selector(servers)}, "policy_types": ["Ingress"], "ingress": ingress}


def _policy_spec(
    labels: Mapping[str, str], policy: NetworkPolicy, ingress: list[Any], egress: list[Any]
) -> NetworkPolicySpecArgsDict:
    spec: NetworkPolicySpecArgsDict = {
        "pod_selector": {"match_labels": dict(labels)},
        "policy_types": ["Ingress"],
        "ingress": ingress,
    }
    if policy.egress:
        rules: list[Any] = [*egress, *_DNS]
        spec["policy_types"] = ["Ingress", "Egress"]
        spec["egress"] = rules
    return spec


def _open_to(peers: Sequence[NetworkPolicyPeer] | None, *ports: int) -> list[Rule]:
    """Return the ingress rules that open `ports` to `peers`, or to all sources if it is None."""
    if peers is None:
        return [{"ports": _tcp(*ports)}]
    # A rule with an empty `from` would allow all sources.
    return [{"from": _in_api_format(peers), "ports": _tcp(*ports)}] if peers else []


def _to_exposed_servers(access: Access) -> list[Rule]:
    """Return the egress rules for monitoring and replication through external addresses, which are not known yet."""
    if not access.sentinels:
        return []
    if access.type != NODE_PORT:
        return [{"ports": _tcp(CLIENT_PORT)}]
    first, last = NODE_PORT_RANGE
    return [{"ports": [{"port": first, "endPort": last, "protocol": "TCP"}, *_tcp(*sorted(access.ports.values()))]}]


def _api_server_rule(api_server: ApiServerEgress) -> Rule:
    ports = {"ports": _tcp(*(api_server.ports or API_SERVER_PORTS))}
    return {"to": _in_api_format(api_server.to), **ports} if api_server.to else ports


def _in_api_format(peers: Sequence[NetworkPolicyPeer]) -> list[Rule]:
    return [peer.model_dump(by_alias=True, exclude_none=True) for peer in peers]
