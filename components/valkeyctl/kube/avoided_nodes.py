"""The Kubernetes nodes on which no planned change may put a primary: cordoned ones, and those in an override."""

from contextlib import suppress

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.pods.workloads import name_of
from valkeyctl.kube.records.overrides import read_overrides


def read_cordoned_nodes(api: Api) -> frozenset[str]:
    """Return the names of the cordoned Nodes, or none if RBAC does not allow listing Nodes. Raises KubeError."""
    with suppress(ApiForbiddenError):
        nodes = api.items(path_of("v1", "nodes", None), {"fieldSelector": "spec.unschedulable=true"})
        return frozenset(map(name_of, nodes))
    return frozenset()


def read_recorded_nodes(api: Api, namespace: str, instance: str) -> frozenset[str]:
    """Return the nodes in the active overrides. Agents know only these, as they may read no Node. Raises KubeError."""
    return read_overrides(api, namespace, instance).avoided_nodes(api.now())


def read_avoided_nodes(api: Api, namespace: str, instance: str) -> frozenset[str]:
    """Return the cordoned and the recorded nodes. Raises KubeError."""
    return read_cordoned_nodes(api) | read_recorded_nodes(api, namespace, instance)
