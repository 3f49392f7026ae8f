"""The check that the instance's NetworkPolicies open no port that another policy restricts.

Policies are additive, so a port that ours open to every source would defeat a namespace's default deny. Egress needs no
such check: without `networking.policy.egress`, our policies have no egress rule.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.agent.env import EXPORTER_PORT, METRICS_PORT
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import CLIENT_PORT, join_names
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT
from valkeyctl.kube.api.objects import Object, owner_of
from valkeyctl.kube.labels import (
    EXPORTER_CONTAINER,
    INSTANCE_LABEL,
    NAME_LABEL,
    ORDINAL_LABEL,
    ROLE_LABEL,
    SHARD_LABEL,
    SOURCE_POLICY_SUFFIX,
)
from valkeyctl.kube.network_policies import IngressPolicy, keys_of, read_ingress_policies
from valkeyctl.kube.pods.selectors import Labels, selects
from valkeyctl.operations.inputs.change import Change

_CLIENTS, _SCRAPERS = "clients", "scrapers"
#: The labels that differ between the Pods of one template.
_MEMBER_LABELS = frozenset((SHARD_LABEL, ORDINAL_LABEL, ROLE_LABEL))


@dataclass(frozen=True)
class Target:
    """The servers or the Sentinels of the instance.

    Attributes:
        ports: The ports that each key of `networking.policy` governs.
        port_names: The numbers of the containers' named ports.
    """

    labels: Labels
    ports: Mapping[str, Sequence[int]]
    port_names: Mapping[str, int]

    @classmethod
    def of(cls, template: Object) -> Target:
        """Return the target for a Pod template in API format."""
        labels = template["metadata"]["labels"]
        containers: list[Object] = [*template["spec"]["containers"], *(template["spec"].get("initContainers") or ())]
        exporter = [EXPORTER_PORT] if any(one["name"] == EXPORTER_CONTAINER for one in containers) else []
        if SHARD_LABEL in labels:
            ports = {_CLIENTS: [CLIENT_PORT], _SCRAPERS: [*exporter, METRICS_PORT]}
        else:
            ports = {_CLIENTS: [SENTINEL_PORT], _SCRAPERS: exporter}
        declared: list[Object] = [port for one in containers for port in one.get("ports") or ()]
        return cls(labels, ports, {port["name"]: port["containerPort"] for port in declared if port.get("name")})

    def restrictions(self, key: str, policies: Sequence[IngressPolicy]) -> Iterator[str]:
        """Yield the names of the `policies` that together keep some source from a port of `key`."""
        selecting = [one for one in policies if selects(one.selector, self.labels, undecided=_MEMBER_LABELS)]
        if not all(self._is_open(port, selecting) for port in self.ports[key]):
            yield from (policy.name for policy in selecting if not self._only_adds_ports(policy))

    def _is_open(self, port: int, selecting: Sequence[IngressPolicy]) -> bool:
        """Return whether one of the policies admits every source to the port, on all of these Pods."""
        for_all_pods = (policy for policy in selecting if _MEMBER_LABELS.isdisjoint(keys_of(policy.selector)))
        return any(not rule.get("from") for one in for_all_pods for rule in one.rules_for(port, self.port_names))

    def _only_adds_ports(self, policy: IngressPolicy) -> bool:
        """Return whether a policy was written for these Pods, and only opens other ports, such as a sidecar's."""
        required: Labels = policy.selector.get("matchLabels") or {}
        names_these_pods = NAME_LABEL in required or INSTANCE_LABEL in required
        has_own_port = any(policy.rules_for(port, self.port_names) for ports in self.ports.values() for port in ports)
        return names_these_pods and bool(policy.rules) and not has_own_port


def refuse_widening(change: Change) -> None:
    """Refuse to open a port to every source if another NetworkPolicy restricts it. Read-only.

    It runs in every preview, so a policy that is added later fails the drift check. Raises ChangeRefusedError, or
    KubeError if the policies cannot be listed.
    """
    new = change.new
    if not new.open_ingress:
        return
    if all(owner_of(item) in new.owners for ref, item in change.listed.items() if ref.kind == "NetworkPolicy"):
        return
    others = [policy for policy in read_ingress_policies(new.api, new.namespace) if not _is_own(policy, new.owners)]
    targets = [Target.of(dict(pod.template)) for pod in new.pod_templates]
    found = {key: {name for one in targets for name in one.restrictions(key, others)} for key in new.open_ingress}
    if widened := [key for key, names in found.items() if names]:
        names = sorted({name for names in found.values() for name in names})
        raise ChangeRefusedError(
            f"its NetworkPolicy would admit every source, although namespace {new.namespace} restricts ingress",
            where=new.instance,
            cause=f"its Pods are selected by NetworkPolicy {join_names(names)}, and policies add up",
            remedy=_remedy(widened, is_exposed=new.access is not None),
        )


def _is_own(policy: IngressPolicy, owners: Collection[str]) -> bool:
    """Return whether a policy is the instance's, or only admits the Job of an instance in its stack that copies it."""
    stacks = {owner.rpartition("/")[0] for owner in owners}
    is_for_copy = policy.name.endswith(SOURCE_POLICY_SUFFIX) and policy.owner.rpartition("/")[0] in stacks
    return policy.owner in owners or is_for_copy


def _remedy(keys: Sequence[str], *, is_exposed: bool) -> str:
    clients = "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: <namespace of the applications>}}}"
    if is_exposed:
        clients += ", {ipBlock: {cidr: <addresses of the nodes or load balancers>}}"
    peers = {
        _CLIENTS: clients,
        _SCRAPERS: "{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: <namespace of Prometheus>}}}",
    }
    lines = "".join(f"\n  {key}: [{peers[key]}]" for key in keys)
    return (
        "List who may connect under `networking.policy`, and add `egress: true` if the namespace denies egress too. "
        "All others lose their access, unless another policy admits them. "
        f"`[]` adds nobody, and `[{{namespaceSelector: {{}}}}]` admits every Pod:{lines}"
    )
