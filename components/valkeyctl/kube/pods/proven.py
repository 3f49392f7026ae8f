"""The record of the containers that are proven, and the Pods and templates that are therefore unproven (ADR 17).

`pulumi up` stores a `ProvenRecord` on each workload. The preview, the update, `valkeyctl status` and the agents all
evaluate it with `find_unproven`. Only `write_record` sends a request.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, annotation_of, terminating
from valkeyctl.kube.labels import CONTROLLER_REVISION_LABEL, PROVEN_ANNOTATION
from valkeyctl.kube.pods.digests import containers_digest
from valkeyctl.kube.pods.discovery import is_server_running
from valkeyctl.kube.pods.uptime import crashed_containers, running_s
from valkeyctl.kube.pods.workloads import (
    identity_of,
    kind_of,
    lacks_template,
    name_of,
    revision_of,
    template_of,
    workload_path,
)
from valkeyctl.kube.records.serialization import decode, encode


@dataclass(frozen=True)
class ProvenRecord:
    """What a workload ran when an update last completed, and how its canaries have fared since then.

    Attributes:
        containers: The `containers_digest` of its template at that time.
        templates: The `template_id` of its Pods at that time. Unlike their containers, admission does not change it.
        min_ready_s: The seconds for which other containers must run.
        passed: The digest of the other containers that have run for that long, in any shard, or "".
        crashed: The digest of the other containers whose crash in any shard has failed an update, until they pass.
    """

    containers: tuple[str, ...] = ()
    templates: tuple[str, ...] = ()
    min_ready_s: int = 0
    passed: str = ""
    crashed: str = ""


@dataclass(frozen=True)
class Unproven:
    """The result of `find_unproven`.

    Attributes:
        records: By workload, its record. Each has the `containers` of all workloads.
        templates: By workload, the digest of the containers in its template, if those are not proven.
        pods: The names of the Pods whose containers are not proven.
        new_pods: These, and the Pods that have proven containers from another template, as after `restart`.
    """

    records: Mapping[str, ProvenRecord]
    templates: Mapping[str, str]
    pods: frozenset[str]
    new_pods: frozenset[str]

    def has_crashed(self, workload: Object) -> bool:
        """Return whether a crash of the containers in the workload's template has failed an update."""
        return self.records[name_of(workload)].crashed == self.templates.get(name_of(workload))


def find_unproven(
    workloads: Sequence[Object], pods: Sequence[Object], planned: Mapping[str, str] | None = None
) -> Unproven:
    """Compare the templates and the Pods of some workloads with their records.

    Containers that one workload has proven are proven for all. A preview passes the digests of the templates that
    Pulumi has `planned`, by workload.
    """
    owned = pods_by_workload(workloads, pods)
    stored = {name_of(workload): record for workload in workloads if (record := stored_record(workload))}
    found = stored or _running_containers(workloads, owned)
    proven = tuple(sorted({digest for record in found.values() for digest in record.containers}))

    records: dict[str, ProvenRecord] = {}
    templates: dict[str, str] = {}
    unproven_pods: set[str] = set()
    new_pods: set[str] = set()
    for workload in workloads:
        name = name_of(workload)
        own = found.get(name, ProvenRecord())
        records[name] = replace(own, containers=proven)
        current = containers_digest(template_of(workload))
        if (digest := (planned or {}).get(name) or current) not in proven:
            templates[name] = digest
        for pod in owned[name]:
            if template_id(pod) in own.templates:
                continue
            if own.templates:
                new_pods.add(name_of(pod))
            if (containers_digest(pod) if lacks_template(pod, workload) else current) not in proven:
                unproven_pods.add(name_of(pod))
    return Unproven(records, templates, frozenset(unproven_pods), frozenset(unproven_pods | new_pods))


def unreliable_copies(workload: Object, pods: Sequence[Object], unproven: Unproven, now: datetime) -> list[Object]:
    """Return the workload's Pods that do not count as a copy of the data, so that a drain must spare the proven ones.

    Those are the unproven Pods that have crashed, and all unproven Pods until one has run for `min_ready_s`. After a
    recorded crash, no time suffices: a drain may have replaced the crashed Pod, and a replica may never crash. The
    result is empty if no Pod is left to spare.
    """
    own = pods_by_workload([workload], pods)[name_of(workload)]
    if not proven_servers(own, unproven):
        return []
    record = unproven.records[name_of(workload)]
    candidates = [pod for pod in own if name_of(pod) in unproven.pods]
    if unproven.has_crashed(workload):
        return candidates
    passed = {template_id(pod) for pod in candidates if running_s(pod, now) >= record.min_ready_s}
    if record.passed == unproven.templates.get(name_of(workload)):
        passed |= {template_id(pod) for pod in candidates if not lacks_template(pod, workload)}
    return [pod for pod in candidates if crashed_containers(pod) or template_id(pod) not in passed]


def proven_servers(pods: Iterable[Object], unproven: Unproven) -> list[Object]:
    """Return the Pods with proven containers whose server is running, and that are not terminating."""
    running = (pod for pod in pods if is_server_running(pod.get("status") or {}) and not terminating(pod))
    return [pod for pod in running if name_of(pod) not in unproven.pods]


def completed_record(workload: Object, pods: Iterable[Object]) -> ProvenRecord:
    """Return the record of a workload whose rollout is complete, given its Pods."""
    return ProvenRecord((containers_digest(template_of(workload)),), _sorted(map(template_id, pods)))


def template_id(pod: Object) -> str:
    """Return what identifies the template of a Pod. The controller's hash also covers a Pulumi transform."""
    labels: Object = pod["metadata"].get("labels") or {}
    return str(labels.get(CONTROLLER_REVISION_LABEL) or labels.get("pod-template-hash") or revision_of(pod))


def pods_by_workload(workloads: Iterable[Object], pods: Iterable[Object]) -> dict[str, list[Object]]:
    """Return the Pods of each workload, by its name."""
    owned: dict[str, list[Object]] = {name_of(workload): [] for workload in workloads}
    for pod in pods:
        if (identity := identity_of(pod)) and identity.workload in owned:
            owned[identity.workload].append(pod)
    return owned


def stored_record(workload: Object) -> ProvenRecord | None:
    """Return the record of a workload, or None if it is missing or invalid."""
    try:
        return decode(ProvenRecord, json.loads(annotation_of(workload, PROVEN_ANNOTATION)))
    except ValueError, RecursionError:
        return None


def write_record(api: Api, namespace: str, workload: Object, record: ProvenRecord) -> None:
    """Store the record of a workload. Idempotent. Raises KubeError."""
    annotations = {PROVEN_ANNOTATION: json.dumps(encode(record), sort_keys=True)}
    api.merge(
        workload_path(kind_of(workload), namespace, name_of(workload)), {"metadata": {"annotations": annotations}}
    )


def _running_containers(workloads: Sequence[Object], owned: Mapping[str, Sequence[Object]]) -> dict[str, ProvenRecord]:
    """Return the records of workloads that have none, because they are new or from before release 0.9.

    Their running containers count as proven. If a rollout is due, only those of the outdated Pods do: Pulumi writes the
    template before the update stores a record, so a drain or a scale-out may already have created Pods from it.
    """
    outdated = {name_of(item): [pod for pod in owned[name_of(item)] if lacks_template(pod, item)] for item in workloads}
    if not any(outdated.values()):
        return {name_of(workload): completed_record(workload, owned[name_of(workload)]) for workload in workloads}
    return {
        name: ProvenRecord(_sorted(map(containers_digest, pods)), _sorted(map(template_id, pods)))
        for name, pods in outdated.items()
    }


def _sorted(values: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(values)))
