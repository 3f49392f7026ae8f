"""The search for instances, with which every command starts.

Each import here delays every command, so the code that observes the servers belongs in `collect`.
"""

from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, owner_of, path_of
from valkeyctl.kube.labels import (
    COMPONENT_LABEL,
    FAMILY_LABEL,
    INSTANCE_LABEL,
    NAME_LABEL,
    SHARD_LABEL,
    WorkloadKind,
    job_status_name,
    status_name,
)
from valkeyctl.kube.pods.workloads import list_workloads, requested_members
from valkeyctl.kube.records.desired_state import (
    DesiredState,
    published_release,
)
from valkeyctl.kube.records.history import HistoryEntry, parse_history
from valkeyctl.kube.records.status import (
    InstanceStatus,
    parse_status,
)
from valkeyctl.kube.secrets import mounted_credentials, read_credentials
lazy from valkeyctl.dataplane.connection.client import Dialer
lazy from valkeyctl.kube.api.portforward import dialer_for
lazy from valkeyctl.kube.pods.discovery import MemberDiscovery


@dataclass(frozen=True)
class FoundInstance:
    """An instance that was discovered through its status ConfigMap, its workloads, or both."""

    api: Api
    namespace: str
    instance: str
    status: InstanceStatus | None
    desired: DesiredState
    architecture: str
    owner: str
    release: str
    history: Sequence[HistoryEntry] = ()

    @property
    def discovery(self) -> MemberDiscovery:
        """The discovery of the instance's members."""
        return MemberDiscovery(self.api, self.namespace, self.instance, self.desired.port)

    @property
    def stack(self) -> str:
        """`<organization>/<project>/<stack>`, or "" if no stack owns the instance."""
        return self.owner.rpartition("/")[0]

    def dialer(self, transport: str) -> Dialer:
        """Read the credentials, and return a dialer for the instance's servers. Raises KubeError."""
        api = self.api
        reference = self.desired.credentials
        credentials = read_credentials(api, self.namespace, reference, "status ConfigMap", instance=self.instance)
        return dialer_for(transport, api, self.namespace, credentials)

    def command(self, name: str, *arguments: str) -> str:
        """Return a `valkeyctl` command line for the instance, to suggest in a message."""
        return " ".join(("valkeyctl", name, self.instance, "-n", self.namespace, *arguments))

    def belongs_to(self, stack: str) -> bool:
        """Return whether the instance belongs to `stack`, given as `[[<organization>/]<project>/]<stack>`."""
        return f"/{self.stack}".endswith(f"/{stack}")


def find_instances(api: Api, namespace: str | None, instance: str | None) -> list[FoundInstance]:
    """Find the instances in a namespace, optionally by name. Raises KubeError if a request fails.

    If `namespace` is None, search all namespaces, or the context's default namespace if RBAC forbids that.
    """
    try:
        return _find(api, namespace, instance)
    except ApiForbiddenError as error:
        if namespace is not None or error.status != HTTPStatus.FORBIDDEN:
            raise
    try:
        return _find(api, api.target.default_namespace, instance)
    except ApiForbiddenError as error:
        error.remedy = "Pass `--namespace` with a namespace that you can read."
        raise


def _find(api: Api, namespace: str | None, instance: str | None) -> list[FoundInstance]:
    selector = f"{NAME_LABEL}=valkey,{INSTANCE_LABEL}" + (f"={instance}" if instance else "")
    servers = f"{selector},{SHARD_LABEL}"
    with ThreadPoolExecutor() as pool:
        by_kind = [pool.submit(list_workloads, api, kind, namespace, servers) for kind in WorkloadKind]
        without_code = f"{selector},!{FAMILY_LABEL}"  # The code is megabytes for each instance.
        config_maps = api.items(path_of("v1", "configmaps", namespace), {"labelSelector": without_code})
    workloads = [item for listed in by_kind for item in listed.result()]
    jobs = {_key(item): item for item in config_maps if item["metadata"]["name"] == job_status_name(_key(item)[1])}
    statuses = {_key(item): parse_status(item, jobs.get(_key(item))) for item in config_maps if _is_status(item)}
    histories = {_key(item): parse_history(item.get("data") or {}) for item in config_maps if _is_status(item)}
    releases = {_key(item): release for item in config_maps if (release := published_release(item))}
    # A workload's metadata takes precedence. The status ConfigMap covers an instance without workloads.
    objects = {_key(item): item for item in (*filter(_is_status, config_maps), *workloads)}
    found: list[FoundInstance] = []
    for key, item in sorted(objects.items()):
        status = statuses.get(key)
        desired = _desired_state(status, [workload for workload in workloads if _key(workload) == key])
        architecture = item["metadata"]["labels"].get(COMPONENT_LABEL) or desired.architecture
        release = releases.get(key, "")
        history = histories.get(key, ())
        found.append(FoundInstance(api, *key, status, desired, architecture, owner_of(item), release, history))
    return found


def not_found_message(
    api: Api, unfiltered: Sequence[FoundInstance], namespace: str | None, instance: str | None, stack: str | None
) -> str:
    """Return the message for an empty result, with hints that help to spot a mistyped name."""
    where = f"namespace {namespace}" if namespace else "any accessible namespace"
    of_stack = f" of stack {stack}" if stack else ""
    named = f" {instance}" if instance else ""
    lines = [f"No instance{named}{of_stack} in {where} ({api.target.origin})."]
    if stack and unfiltered:
        owners = sorted({item.stack or "no stack" for item in unfiltered})
        lines.append(f"The instances there belong to {', '.join(owners)}.")
    elif namespace:
        with suppress(ValkeyctlError):
            if api.find(path_of("v1", "namespaces", None, namespace)) is None:
                lines.append("The namespace does not exist.")
    return " ".join(lines)


def _key(item: Object) -> tuple[str, str]:
    return str(item["metadata"]["namespace"]), str(item["metadata"]["labels"][INSTANCE_LABEL])


def _is_status(item: Object) -> bool:
    return bool(item["metadata"]["name"] == status_name(_key(item)[1]))


def _desired_state(status: InstanceStatus | None, workloads: Sequence[Object]) -> DesiredState:
    # Agents can write the status, so a compromised one could have any Secret that it names sent to it.
    mounted = mounted_credentials(workloads)
    if status is not None and status.desired is not None:
        return replace(status.desired, credentials=mounted) if mounted else status.desired
    sizes: Counter[str] = Counter()
    for workload in workloads:
        sizes[workload["metadata"]["labels"][SHARD_LABEL]] += len(requested_members(workload))
    replicas = max([1, *sizes.values()]) - 1
    return DesiredState(
        shards=min(max(len(sizes), 1), MAX_SHARDS), replicas=min(replicas, MAX_REPLICAS), credentials=mounted
    )
