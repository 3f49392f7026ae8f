"""The record of the containers that are proven, and the Pods and templates that are therefore untried (ADR 17).

`pulumi up` stores a `Proof` on each workload. The preview, the update, `valkeyctl status` and the agents all evaluate
it with `find_untried`. Only `write_proof` sends a request.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, annotation_of, terminating
from valkeyctl.kube.labels import CONTROLLER_REVISION_LABEL, PROOF_ANNOTATION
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
class Proof:
    """What a workload ran when an update last completed, and the trial of its template since then.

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
class Untried:
    """The result of `find_untried`.

    Attributes:
        proofs: By workload, its record. Each has the `containers` of all workloads.
        templates: By workload, the digest of the containers in its template, if those are not proven.
        pods: The names of the Pods whose containers are not proven.
        new_pods: These, and the Pods that have proven containers from another template, as after `restart`.
    """

    proofs: Mapping[str, Proof]
    templates: Mapping[str, str]
    pods: frozenset[str]
    new_pods: frozenset[str]

    def has_crashed(self, workload: Object) -> bool:
        """Return whether a crash of the containers in the workload's template has failed an update."""
        return self.proofs[name_of(workload)].crashed == self.templates.get(name_of(workload))


def find_untried(
    workloads: Sequence[Object], pods: Sequence[Object], planned: Mapping[str, str] | None = None
) -> Untried:
    """Compare the templates and the Pods of some workloads with their records.

    Containers that one workload has proven are proven for all. A preview passes the digests of the templates that
    Pulumi has `planned`, by workload.
    """
    owned = pods_by_workload(workloads, pods)
    stored = {name_of(workload): proof for workload in workloads if (proof := stored_proof(workload))}
    records = stored or _running_containers(workloads, owned)
    proven = tuple(sorted({digest for proof in records.values() for digest in proof.containers}))

    proofs: dict[str, Proof] = {}
    templates: dict[str, str] = {}
    untried_pods: set[str] = set()
    new_pods: set[str] = set()
    for workload in workloads:
        name = name_of(workload)
        own = records.get(name, Proof())
        proofs[name] = replace(own, containers=proven)
        current = containers_digest(template_of(workload))
        if (digest := (planned or {}).get(name) or current) not in proven:
            templates[name] = digest
        for pod in owned[name]:
            if template_id(pod) in own.templates:
                continue
            if own.templates:
                new_pods.add(name_of(pod))
            if (containers_digest(pod) if lacks_template(pod, workload) else current) not in proven:
                untried_pods.add(name_of(pod))
    return Untried(proofs, templates, frozenset(untried_pods), frozenset(untried_pods | new_pods))


def unproven_copies(workload: Object, pods: Sequence[Object], untried: Untried, now: datetime) -> list[Object]:
    """Return the workload's Pods that do not count as a copy of the data, so that a drain must spare the proven ones.

    Those are the untried Pods that have crashed, and all untried Pods until one has run for `min_ready_s`. After a
    recorded crash, no time suffices: a drain may have replaced the crashed Pod, and a replica may never crash. The
    result is empty if no Pod is left to spare.
    """
    own = pods_by_workload([workload], pods)[name_of(workload)]
    if not proven_servers(own, untried):
        return []
    proof = untried.proofs[name_of(workload)]
    candidates = [pod for pod in own if name_of(pod) in untried.pods]
    if untried.has_crashed(workload):
        return candidates
    passed = {template_id(pod) for pod in candidates if running_s(pod, now) >= proof.min_ready_s}
    if proof.passed == untried.templates.get(name_of(workload)):
        passed |= {template_id(pod) for pod in candidates if not lacks_template(pod, workload)}
    return [pod for pod in candidates if crashed_containers(pod) or template_id(pod) not in passed]


def proven_servers(pods: Iterable[Object], untried: Untried) -> list[Object]:
    """Return the Pods with proven containers whose server is running, and that are not terminating."""
    running = (pod for pod in pods if is_server_running(pod.get("status") or {}) and not terminating(pod))
    return [pod for pod in running if name_of(pod) not in untried.pods]


def completed_proof(workload: Object, pods: Iterable[Object]) -> Proof:
    """Return the record of a workload whose rollout is complete, given its Pods."""
    return Proof((containers_digest(template_of(workload)),), _sorted(map(template_id, pods)))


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


def stored_proof(workload: Object) -> Proof | None:
    """Return the record of a workload, or None if it is missing or invalid."""
    try:
        return decode(Proof, json.loads(annotation_of(workload, PROOF_ANNOTATION)))
    except ValueError, RecursionError:
        return None


def write_proof(api: Api, namespace: str, workload: Object, proof: Proof) -> None:
    """Store the record of a workload. Idempotent. Raises KubeError."""
    annotations = {PROOF_ANNOTATION: json.dumps(encode(proof), sort_keys=True)}
    api.merge(
        workload_path(kind_of(workload), namespace, name_of(workload)), {"metadata": {"annotations": annotations}}
    )


def _running_containers(workloads: Sequence[Object], owned: Mapping[str, Sequence[Object]]) -> dict[str, Proof]:
    """Return the records of workloads that have none, because they are new or from before release 0.9.

    Their running containers count as proven. If a rollout is due, only those of the outdated Pods do: Pulumi writes the
    template before the update stores a record, so a drain or a scale-out may already have created Pods from it.
    """
    outdated = {name_of(item): [pod for pod in owned[name_of(item)] if lacks_template(pod, item)] for item in workloads}
    if not any(outdated.values()):
        return {name_of(workload): completed_proof(workload, owned[name_of(workload)]) for workload in workloads}
    return {
        name: Proof(_sorted(map(containers_digest, pods)), _sorted(map(template_id, pods)))
        for name, pods in outdated.items()
    }


def _sorted(values: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(values)))
