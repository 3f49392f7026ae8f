"""What a platform's admission control changes in an instance's workloads, and what it requires for EndpointSlices.

See docs/platforms.md and ADR 0006.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import WorkloadKind, primary_service_name, replicas_service_name
from valkeyctl.kube.pods.mutations import mutable_fields, with_mutations
from valkeyctl.operations.change import Change, PodTemplate, PreflightInputs
from valkeyctl.operations.preflight.pod_templates import may_create

_CRON_JOB = "CronJob"


def find_mutations(change: Change) -> dict[str, Any]:
    """Dry-run a workload with each Pod template, and return the changed values, for `with_mutations`. Read-only.

    If the API server rejects a dry run, the previous result for that workload is kept. Raises ApiUnreachableError.
    """
    new, found = change.new, dict[str, Any]()
    for kind, pod in _templates(new):
        try:
            found |= _mutations_of(new.api, new.namespace, kind, pod)
        except ApiError:
            found |= {key: value for key, value in change.old.mutations.items() if key.startswith(f"{pod.workload}/")}
    return found


def _templates(new: PreflightInputs) -> Iterator[tuple[str, PodTemplate]]:
    """Yield each Pod template with the kind of its workload. Sentinels, which come last, always have a StatefulSet."""
    for index, pod in enumerate(new.pod_templates):
        yield WorkloadKind.STATEFULSET if index else new.workload_kind, pod
    yield from ((_CRON_JOB, pod) for pod in new.job_templates)


def _mutations_of(api: Api, namespace: str, kind: str, pod: PodTemplate) -> dict[str, Any]:
    admitted = _dry_run(api, namespace, kind, pod)
    mutations = {
        key: admitted[path]
        for key, path, parent in mutable_fields(pod.workload, pod.template)
        if path in admitted and not _is_same(parent[path[-1]], admitted[path])
    }
    if not mutations:
        return {}
    # A webhook that is not idempotent, such as one that always prefixes a registry, would change its own result.
    again = _dry_run(api, namespace, kind, pod._replace(template=with_mutations(pod.workload, pod.template, mutations)))
    return mutations if again == admitted else {}


def _dry_run(api: Api, namespace: str, kind: str, pod: PodTemplate) -> dict[tuple[str, ...], Any]:
    """Return the values of the `mutable_fields` that the API server would store, by path. Raises KubeError."""
    if kind == _CRON_JOB:
        version, labels, spec = "batch/v1", pod.template["jobTemplate"]["metadata"]["labels"], pod.template
    else:
        version, labels = "apps/v1", pod.template["metadata"]["labels"]
        spec = {"selector": {"matchLabels": labels}, "template": pod.template}
    body = {
        "apiVersion": version,
        "kind": kind,
        "metadata": {"generateName": "valkey-", "labels": labels},
        "spec": spec,
    }
    stored = api.create(path_of(version, f"{kind.lower()}s", namespace) + "?dryRun=All", body)["spec"]
    return {path: parent[path[-1]] for _, path, parent in mutable_fields(pod.workload, stored.get("template", stored))}


def _is_same(declared: object, admitted: object) -> bool:
    """Return whether two values differ at most in their notation, as `0.5` and `500m` do. Pulumi ignores that."""
    with suppress(ValueError):
        return quantity(str(declared)) == quantity(str(admitted))
    return declared == admitted


def check_restricted_endpoints(new: PreflightInputs) -> bool:
    """Return whether the instance's agents need `create` on `endpointslices/restricted`. Read-only.

    OpenShift's admission plugin `network.openshift.io/RestrictedEndpointsAdmission` requires that permission to create
    or update an EndpointSlice with a Pod's address. Other clusters do not, and their deployers could not grant it.

    Raises ChangeRefusedError if the deployer lacks the permission, and KubeError.
    """
    if not new.is_replication_group or new.api.find("/apis/security.openshift.io") is None:
        return False
    restricted = {"group": "discovery.k8s.io", "resource": "endpointslices", "subresource": "restricted"}
    for name in (primary_service_name(new.instance), replicas_service_name(new.instance)):
        if not may_create(new.api, namespace=new.namespace, name=name, **restricted):
            raise ChangeRefusedError(
                f"OpenShift would reject the EndpointSlice {name}",
                where=new.instance,
                cause=f"the deployer lacks `create` on `endpointslices/restricted` in the namespace {new.namespace}",
                remedy="Ask a cluster administrator to grant the Role in docs/platforms.md#openshift.",
            )
    return True
