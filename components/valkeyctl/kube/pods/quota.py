"""What a Pod or a PVC counts toward a ResourceQuota, and which quotas select it.

The rules are those of https://kubernetes.io/docs/concepts/policy/resource-quotas/. Only `read_quotas` sends a request.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import NamedTuple

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.records.storage import Storage

#: The text between the StorageClass and the resource in a key that limits only one class.
_CLASS_SEPARATOR = ".storageclass.storage.k8s.io/"
_POD_COUNTS = ("pods", "count/pods")
_CLAIM_COUNTS = ("persistentvolumeclaims", "count/persistentvolumeclaims")
_CONTAINER_LISTS = ("initContainers", "containers")
_KINDS = ("requests", "limits")
#: The remedy for an update that a quota stops after Pulumi has written the new Pod template.
QUOTA_REMEDY = (
    "Raise the quota or revert the change, and run `pulumi up` again. "
    "Until then, the quota may reject a Pod that is recreated, for example in a drain."
)


class Shortfall(NamedTuple):
    """The name of a ResourceQuota that is too small, and a description of what it lacks."""

    quota: str
    cause: str


@dataclass(frozen=True)
class QuotaLimit:
    """One entry of a ResourceQuota, such as `limits.memory: 4Gi`.

    Attributes:
        quota: The name of the ResourceQuota.
        used: What the namespace uses now, in bytes, CPUs or objects.
        scopes: The expressions that a Pod must all match, in the format of `scopeSelector.matchExpressions`.
    """

    quota: str
    key: str
    hard: str
    used: Fraction
    scopes: Sequence[Object] = ()

    @property
    def storage_class(self) -> str:
        """The StorageClass to which the limit is restricted, or ""."""
        return self.key.rpartition(_CLASS_SEPARATOR)[0]

    def usage_of_pod(self, spec: Object) -> Fraction:
        """Return what a Pod with this spec counts toward the limit."""
        if not all(_matches_scope(spec, scope) for scope in self.scopes):
            return Fraction()
        if self.key in _POD_COUNTS:
            return Fraction(1)
        kind, _, resource = self.key.partition(".")
        if kind in _KINDS:
            return _pod_total(spec, kind, resource)
        return _pod_total(spec, "requests", self.key)  # `memory` is short for `requests.memory`.

    def usage_of_claim(self, storage: Storage) -> Fraction:
        """Return what a PVC with this size and StorageClass counts toward the limit."""
        if self.scopes or self.storage_class not in ("", storage.storage_class):
            return Fraction()
        resource = self.key.rpartition(_CLASS_SEPARATOR)[2]
        if resource in _CLAIM_COUNTS:
            return Fraction(1)
        return quantity(storage.size) if resource == "requests.storage" else Fraction()


def read_quotas(api: Api, namespace: str) -> list[QuotaLimit]:
    """Return the limits that the namespace's ResourceQuotas enforce. Raises ApiForbiddenError or another KubeError."""
    limits: list[QuotaLimit] = []
    for quota in api.items(path_of("v1", "resourcequotas", namespace)):
        scopes = [{"scopeName": name, "operator": "Exists"} for name in quota["spec"].get("scopes", ())]
        scopes += quota["spec"].get("scopeSelector", {}).get("matchExpressions", ())
        status = quota.get("status", {})
        for key, hard in status.get("hard", {}).items():
            if (used := status.get("used", {}).get(key)) is not None:
                limits.append(QuotaLimit(quota["metadata"]["name"], key, hard, quantity(used), scopes))
    return limits


def as_admitted(template: Object, previous_template: Object, pod: Object) -> Object:
    """Predict the spec that a Pod of `template` has after admission. All arguments are Pod specs.

    `pod` was created from `previous_template`, so their differences show what admission does. The new Pod gets the same
    additions, such as the defaults of a LimitRange, an injected sidecar or the default PriorityClass.
    """
    spec = {key: value for key, value in pod.items() if key not in previous_template} | template
    for key in _CONTAINER_LISTS:
        wanted = _containers_by_name(template, key)
        previous = _containers_by_name(previous_template, key)
        running = _containers_by_name(pod, key)
        containers = [container for name, container in running.items() if name not in previous | wanted]
        for name, container in wanted.items():
            resources = _admitted_resources(container, previous.get(name, {}), running.get(name, {}))
            containers.append({**container, "resources": resources})
        spec[key] = containers
    return spec


def _containers_by_name(spec: Object, key: str) -> dict[str, Object]:
    return {container["name"]: container for container in spec.get(key) or ()}


def _admitted_resources(container: Object, previous: Object, running: Object) -> Object:
    """Return the `resources` of a new container. If admission has lowered an unchanged value, it will do so again."""
    resources: Object = {}
    for kind in _KINDS:
        amounts = dict(_amounts(container, kind))
        before = _amounts(previous, kind)
        for name, admitted in _amounts(running, kind).items():
            if name not in before:
                amounts.setdefault(name, admitted)
            elif name in amounts and quantity(amounts[name]) == quantity(before[name]):
                amounts[name] = min(amounts[name], admitted, key=quantity)
        resources[kind] = amounts
    return resources


def _amounts(container: Object, kind: str) -> Mapping[str, str]:
    """Return a container's requests or limits by resource name. A missing request defaults to the limit."""
    resources: Object = container.get("resources") or {}
    amounts: Object = {**(resources.get("limits") or {}), **(resources.get(kind) or {})}
    return {name: str(amount) for name, amount in amounts.items()}


def _pod_total(spec: Object, kind: str, resource: str) -> Fraction:
    """Return the request or limit of a Pod: the most that its containers have at the same time, plus its overhead."""
    running = Fraction()
    during_init = Fraction()
    for key in _CONTAINER_LISTS:
        for container in spec.get(key) or ():
            amount = quantity(_amounts(container, kind).get(resource, "0"))
            if key == "containers" or container.get("restartPolicy") == "Always":
                running += amount
            else:
                during_init = max(during_init, running + amount)
    total = max(running, during_init)
    if kind == "limits" and not total:
        return total
    return total + quantity(spec.get("overhead", {}).get(resource, "0"))


def _matches_scope(spec: Object, scope: Object) -> bool:
    if scope["scopeName"] != "PriorityClass":
        return scope["scopeName"] in _scopes_of(spec)
    name = spec.get("priorityClassName")
    is_listed = name in scope.get("values", ())
    by_operator = {"In": is_listed, "NotIn": not is_listed, "Exists": bool(name), "DoesNotExist": not name}
    return by_operator[scope["operator"]]


def _scopes_of(spec: Object) -> Iterator[str]:
    """Yield the scopes of a Pod, other than `PriorityClass`."""
    yield "NotTerminating"  # A StatefulSet or a Deployment may not set `activeDeadlineSeconds`.
    has_resources = any(_pod_total(spec, kind, resource) for kind in _KINDS for resource in ("cpu", "memory"))
    yield "NotBestEffort" if has_resources else "BestEffort"
    if any(term.get("namespaces") or "namespaceSelector" in term for term in _affinity_terms(spec)):
        yield "CrossNamespacePodAffinity"


def _affinity_terms(spec: Object) -> Iterator[Object]:
    affinity: Object = spec.get("affinity") or {}
    for kind in ("podAffinity", "podAntiAffinity"):
        rules: Object = affinity.get(kind) or {}
        yield from rules.get("requiredDuringSchedulingIgnoredDuringExecution") or ()
        for weighted in rules.get("preferredDuringSchedulingIgnoredDuringExecution") or ():
            yield weighted["podAffinityTerm"]
