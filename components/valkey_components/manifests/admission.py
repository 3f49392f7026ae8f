"""ValidatingAdmissionPolicies that limit the agents' writes to the fields that they need (`agent.admissionPolicy`).

RBAC restricts which objects an agent may write, but not which fields. With `patch` on a Pod it could change an image,
with an EndpointSlice it could add endpoints to any Service of the namespace, and with a connection Secret it could set
any variable of an application that uses `envFrom`. Requires Kubernetes 1.30.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from valkeyctl.dataplane.connection.tls import CERT_FILE, KEY_FILE
from valkeyctl.dataplane.model import CLIENT_PORT
from valkeyctl.kube.labels import (
    CA_KEY,
    EVICTABLE_LABEL,
    LAST_PRIMARY_ANNOTATION,
    MANAGED_LABEL,
    MANAGER,
    PASSWORD_KEY,
    ROLE_LABEL,
    SENTINEL_PASSWORD_KEY,
    SERVICE_LABEL,
    STILL_SERVING_ANNOTATION,
    URI_KEY,
    agent_name,
    primary_service_name,
    replicas_service_name,
    workload_name,
)

if TYPE_CHECKING:
    from pulumi_kubernetes.admissionregistration.v1 import (
        ValidatingAdmissionPolicyBindingSpecArgsDict,
        ValidatingAdmissionPolicySpecArgsDict,
    )

_METADATA = ("labels", "annotations", "ownerReferences", "finalizers")


@dataclass(frozen=True)
class WritePolicy:
    """The rules for the agents' writes to one resource. `rules` maps each denial message to a CEL expression."""

    instance: str
    group: str
    resource: str
    rules: Mapping[str, str]

    def name(self, namespace: str) -> str:
        """Return the name of the policy and its binding. It includes the namespace, because both are cluster-scoped."""
        return f"valkey.{namespace}.{self.instance}.{self.resource}"

    def spec(self, namespace: str, others: Sequence[str]) -> ValidatingAdmissionPolicySpecArgsDict:
        """Return the policy spec for the instance's namespace and `others`. It applies to no one but the agents."""
        agent = f"system:serviceaccount:{namespace}:{agent_name(self.instance)}"
        return {
            "failure_policy": "Fail",
            "match_constraints": {
                "namespace_selector": {
                    "match_expressions": [
                        {"key": "kubernetes.io/metadata.name", "operator": "In", "values": sorted({namespace, *others})}
                    ]
                },
                "resource_rules": [
                    {
                        "api_groups": [self.group],
                        "api_versions": ["v1"],
                        "operations": ["CREATE", "UPDATE"],
                        "resources": [self.resource],
                    }
                ],
            },
            "match_conditions": [{"name": "agent", "expression": f"request.userInfo.username == '{agent}'"}],
            "validations": [
                {"expression": expression, "message": f"a Valkey agent {message}", "reason": "Forbidden"}
                for message, expression in self.rules.items()
            ],
        }

    def binding_spec(self, namespace: str) -> ValidatingAdmissionPolicyBindingSpecArgsDict:
        """Return the spec of the binding that enforces the policy."""
        return {"policy_name": self.name(namespace), "validation_actions": ["Deny"]}


def write_policies(instance: str, *, cluster: bool) -> Iterator[WritePolicy]:
    """Yield the policies for Pods and Secrets and, for a replication group, the policy for EndpointSlices."""
    yield WritePolicy(instance, "", "pods", _pod_rules())
    yield WritePolicy(instance, "", "secrets", _secret_rules())
    if not cluster:
        yield WritePolicy(instance, "discovery.k8s.io", "endpointslices", _endpoint_slice_rules(instance))


def _pod_rules() -> dict[str, str]:
    return {
        "may not change the spec of a Pod": "object.spec == oldObject.spec",
        f"may change only the labels {ROLE_LABEL} and {EVICTABLE_LABEL}": _only_keys_changed(
            "metadata.?labels", ROLE_LABEL, EVICTABLE_LABEL
        ),
        f"may change only the annotation {STILL_SERVING_ANNOTATION}": _only_keys_changed(
            "metadata.?annotations", STILL_SERVING_ANNOTATION
        ),
        "may not change the owners, finalizers or generateName of a Pod": _unchanged(
            ("ownerReferences", "finalizers", "generateName")
        ),
    }


def _secret_rules() -> dict[str, str]:
    keys = (PASSWORD_KEY, URI_KEY, CA_KEY, CERT_FILE, KEY_FILE, SENTINEL_PASSWORD_KEY)
    return {
        f"may change only the keys {', '.join(keys)}": _only_keys_changed("?data", *keys),
        "may not change the metadata of a Secret": _unchanged(_METADATA),
        "may not make a Secret immutable": "object.?immutable == oldObject.?immutable",
    }


def _endpoint_slice_rules(instance: str) -> dict[str, str]:
    """Return the rules for the `-rw` and `-ro` slices. An admission policy cannot check an address against a Pod."""
    labels = "object.metadata.labels"
    is_member_name = f"name.matches('^{workload_name(instance, 0)}-[0-9]+$')"
    primary = primary_service_name(instance)
    replicas = replicas_service_name(instance)
    service = f"(object.metadata.name == '{primary}' ? '{primary}' : '{replicas}')"
    is_own = (
        f"{labels}['{SERVICE_LABEL}'] == {service} && {labels}['{MANAGED_LABEL}'] == '{MANAGER}' "
        "&& object.addressType != 'FQDN' && !has(object.metadata.finalizers)"
    )
    is_member = (
        "has(e.targetRef) && e.targetRef.kind == 'Pod' && e.targetRef.namespace == request.namespace "
        f"&& e.targetRef.{is_member_name}"
    )
    annotations = _only_keys_changed("metadata.?annotations", LAST_PRIMARY_ANNOTATION)
    return {
        "may create an EndpointSlice only for its own Services": f"oldObject != null || ({is_own})",
        "may not change the metadata of an EndpointSlice": (
            f"oldObject == null || ({_unchanged(('labels', 'finalizers'))} && {annotations})"
        ),
        "may name only the Pods of its instance as owners": _for_all(
            "metadata.ownerReferences", "o", f"o.kind == 'Pod' && o.{is_member_name}"
        ),
        "may list only the Pods of its instance as endpoints": _for_all("endpoints", "e", is_member),
        f"may list only port {CLIENT_PORT}": _for_all("ports", "p", f"has(p.port) && p.port == {CLIENT_PORT}"),
    }


def _for_all(field: str, variable: str, condition: str) -> str:
    """Return an expression for a list of the object. The API server represents an empty one as null or omits it."""
    return f"!has(object.{field}) || dyn(object.{field}) == null || object.{field}.all({variable}, {condition})"


def _unchanged(fields: Sequence[str]) -> str:
    return " && ".join(f"object.metadata.?{field} == oldObject.metadata.?{field}" for field in fields)


def _only_keys_changed(field: str, *keys: str) -> str:
    """Return an expression that holds if the optional map at the path `field` differs at most in `keys`."""
    new, old = (f"{name}.{field}.orValue({{}})" for name in ("object", "oldObject"))
    return " && ".join(f"{one}.all(k, k in {list(keys)} || {new}[?k] == {old}[?k])" for one in (new, old))
