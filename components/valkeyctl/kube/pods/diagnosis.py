"""Diagnosis of stuck Pods: the cause, and how to fix it."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from enum import Enum

from valkeyctl.dataplane.model import Member, join_names, pluralize
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.dataplane.view import Condition, NodeView, Role, Status, Unreachable, UnreachableReason
from valkeyctl.kube.api.objects import age_s
from valkeyctl.kube.labels import CONTAINER_KEYS, CORE_CONTAINERS, SENTINEL_CONTAINER, SERVER_CONTAINER
from valkeyctl.kube.pods.state import (
    DATA_DAMAGED,
    NO_WORKLOAD_REASONS,
    NODE_LOST,
    NOT_SELECTED,
    OUT_OF_MEMORY,
    SCALED_DOWN,
    START_HELD,
    TERMINATING,
    PodState,
)
from valkeyctl.kube.pods.volumes import claim_name

_PENDING_GRACE_S = 60.0
"""Seconds that a Pod may stay unscheduled without a reason before the advice includes it."""
SERVER_MEMORY_ADVICE = "raise the memory limit in `resources.limits`, or lower `config.maxmemory`"
_NAMES_SHOWN = 6
#: A StatefulSet recreates a deleted Pod or PVC under the same name, and `kubectl delete` can then wait forever.
_NO_WAIT = "--wait=false"
_CAUSES_SHOWN = 4
#: The status stores each line twice. Every Pod can have a cause of its own, and a ConfigMap holds at most 1 MiB.
_MAX_CAUSES = 20
#: A Pod whose image cannot be pulled alternates between these reasons, so they count as one cause.
IMAGE_REASONS = frozenset({"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"})
#: The parts that differ between otherwise equal messages: Pod and workload names, UIDs and backoff durations.
_VARIABLE_PARTS = re.compile(
    r"-s\d+(-\d+(-\w+-\w*)?)?\b|pod=\S+|\b\d+(m|s)(\d+s)?\b|\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b"
)
#: Scheduler messages for a PVC without a volume: unknown StorageClass, no default class, or too little capacity.
_NO_VOLUME = re.compile("unbound (immediate )?PersistentVolumeClaims|persistent volumes to bind|enough free storage")
#: Scheduler messages for a volume whose zone or node has no capacity for the Pod.
_VOLUME_ELSEWHERE = re.compile("volume node affinity|PersistentVolume's node affinity|no available volume zone")
#: The scheduler's message for a node that `nodeSelector`, `affinity` or the pinned zones exclude.
_OTHER_NODES_SELECTED = "Pod's node affinity/selector"
#: Scheduler messages for the rules under `scheduling`.
_SCHEDULING_RULE = re.compile("Pod's node affinity/selector|pod (anti-)?affinity rules|topology spread constraints")
_CRASH_REASONS = frozenset(
    {
        "CrashLoopBackOff",
        "PostStartHookError",
        "RunContainerError",
        "CreateContainerError",
        "Error",
        OUT_OF_MEMORY,
        DATA_DAMAGED,
        START_HELD,
    }
)
#: A ResourceQuota lists what it lacks as `must specify limits.cpu for: agent,server; limits.memory for: proxy`.
_QUOTA_REQUIREMENT = re.compile(r"(?:(limits|requests)\.)?(cpu|memory) for: ([a-z0-9,-]+)")
#: The kubelet's message for a container that has neither `runAsUser` nor a numeric non-root user in its image.
_NO_USER = "container has runAsNonRoot and image"


class Rejection(Enum):
    """A known reason why admission rejects a Pod. The value occurs in the message; the API has no code for it."""

    QUOTA_FULL = "exceeded quota"
    QUOTA_REQUIREMENT = "failed quota"
    POD_SECURITY = "violates PodSecurity"
    NO_PRIORITY_CLASS = "no PriorityClass with name"
    NO_SERVICE_ACCOUNT = "error looking up service account"


def rejection_of(message: str) -> Rejection | None:
    """Classify the message of a refused Pod creation or of a FailedCreate Event. Returns None for other reasons."""
    return next((rejection for rejection in Rejection if rejection.value in message), None)


def quota_advice(message: str) -> str:
    """Return the advice that names the spec keys which a ResourceQuota requires according to `message`, or ""."""
    keys = dict.fromkeys(
        f"`{_spec_key(container, 'resources')}.{kind or 'requests'}.{resource}`"
        for kind, resource, containers in _QUOTA_REQUIREMENT.findall(message)
        for container in containers.split(",")
    )
    return f"set {', '.join(keys)} (a `resources` key replaces its whole default, so set the rest too)" if keys else ""


def _spec_key(container: str, field: str) -> str:
    """Return the spec key of a container's `image` or `resources`."""
    return f"{CONTAINER_KEYS.get(container or SERVER_CONTAINER, f'containers[{container}].')}{field}"


def _is_sidecar(state: PodState) -> bool:
    return bool(state.container) and state.container not in CORE_CONTAINERS


def describe_pod_problems(states: Sequence[PodState]) -> list[str]:
    """Return one line per cause with the affected Pods: `sessions-s0-0, sessions-s1-0: ErrImagePull (…)`.

    Causes beyond the first `_MAX_CAUSES` are only counted, in a last line.
    """
    return _truncated([_describe_group(group) for group in _by_cause(states)], _MAX_CAUSES)


def _truncated(causes: Sequence[str], shown: int) -> list[str]:
    return [*causes[:shown], *([f"and {pluralize(len(causes) - shown, 'more cause')}"] if len(causes) > shown else [])]


def with_pod_problems(what: str, lines: Sequence[str]) -> str:
    """Append Pod problems to a message: `Pods cannot start. Pods: sessions-s0-0: ErrImagePull (…)`."""
    return f"{what}. Pods: {'; '.join(lines)}" if lines else what


def pod_conditions(states: Sequence[PodState]) -> tuple[Condition, ...]:
    """Return the conditions PodsScheduled, PodsStarted and PodsOutdated, with the affected Pods and the causes.

    VolumesKept is added only while it is false.
    """
    unscheduled = [f for f in states if not f.scheduled]
    unstarted = [f for f in states if f.scheduled and (f.reason == NODE_LOST or f.terminating or not f.started)]
    fallback_reason = "PodAbsent" if all(f.phase == "Absent" for f in unscheduled) else "PodUnschedulable"
    return (
        _condition("PodsScheduled", unscheduled, fallback_reason),
        _condition("PodsStarted", unstarted, "ContainersNotRunning"),
        _outdated_condition(states),
        *_volume_conditions(states),
    )


def _volume_conditions(states: Sequence[PodState]) -> tuple[Condition, ...]:
    if not (names := [claim_name(state.pod) for state in _on_deleted_claims(states)]):
        return ()
    return (Condition("VolumesKept", Status.FALSE, "ClaimTerminating", describe_deleted_claims(names)),)


def _on_deleted_claims(states: Sequence[PodState]) -> list[PodState]:
    """Return the Pods with a terminating PVC, except those that are stopping, as in a change of volumes."""
    return [state for state in states if state.volume_terminating and not state.terminating]


def describe_deleted_claims(names: Sequence[str]) -> str:
    """Return the warning about the PVCs with these names, which are terminating while their Pods still use them."""
    subject = f"PVC {names[0]} is" if len(names) == 1 else f"PVCs {join_names(names)} are"
    return f"{subject} Terminating: a deleted PVC's volume can be destroyed as soon as its Pod stops, as in a drain"


def _outdated_condition(states: Sequence[PodState]) -> Condition:
    behind = [state.pod for state in states if state.outdated and not state.changed_images]
    changed = [f"{state.pod}: {image}" for state in states for image in state.changed_images]
    if not behind and not changed:
        return Condition("PodsOutdated", Status.FALSE, "AllCurrent")
    lines = [*changed[:_CAUSES_SHOWN], *([f"still on the previous template: {', '.join(behind)}"] if behind else [])]
    return Condition("PodsOutdated", Status.TRUE, "ImageChanged" if changed else "RevisionBehind", "; ".join(lines))


def pending_rollout(states: Sequence[PodState]) -> tuple[str, ...]:
    """Describe the rolling update that `pulumi up` would perform, or return () if no Pod is outdated."""
    steps: list[str] = []
    if outdated := [state for state in states if state.outdated]:
        steps.append(f"replace outdated Pods: {_names(outdated)}")
    endangered = _on_deleted_claims(states)
    if moved := [state for state in states if state.volume_change or state in endangered]:
        steps.append(f"move the data to new volumes: {_names(moved)}")
    return tuple(steps)


def mark_served_data(states: Iterable[PodState], outcomes: Iterable[object]) -> list[PodState]:
    """Return the states with `data_on` for each server whose shard has another member as its working primary.

    `outcomes` has the result of querying each member. A replica does not count, because a missing primary may have
    newer writes. Neither does an empty primary of a replication group, which may have restarted without its data.
    """
    primaries = {
        one.member.shard: one.endpoint.pod
        for one in outcomes
        if isinstance(one, NodeView | ServerView) and _is_working_primary(one)
    }
    marked: list[PodState] = []
    for state in states:
        primary = None if _is_sentinel(state) else primaries.get(state.member.shard)
        if primary is None or primary == state.pod:
            marked.append(state)
        else:
            marked.append(replace(state, data_on=primary))
    return marked


def _is_working_primary(server: NodeView | ServerView) -> bool:
    if server.role is not Role.PRIMARY:
        return False
    if isinstance(server, NodeView):
        return bool(server.slots and server.state_ok)
    return bool(server.keys)


def suggest_fixes(states: Sequence[PodState]) -> list[str]:
    """Return the suggested fixes for the Pods' problems, without duplicates. Empty if the only option is to wait."""
    causes = [line for group in _by_cause(states) for line in _advice(group)]
    causes += [
        f"find out why {state.pod} is Pending: `kubectl -n {state.namespace} describe pod/{state.pod}`, and "
        f"`pvc/data-{state.pod}` if it has a volume"
        for state in [candidate for candidate in states if _pending_without_reason(candidate)][:1]
    ]
    # A container that restarted after an OOM kill has no current reason, but is likely to be killed again.
    return list(dict.fromkeys([*causes, *(_memory_advice(state) for state in states if state.recent_oom_kill)]))


def as_remedy(fixes: Sequence[str]) -> str:
    """Join suggested fixes into a sentence for the remedy of an error. Returns "" if there are none."""
    text = "; ".join(fixes)
    return f"{text[0].upper()}{text[1:]}." if text else ""


def _pending_without_reason(state: PodState) -> bool:
    """Return whether a Pod has long been unscheduled without a reason, as when its volume is not yet provisioned."""
    pending = state.phase == "Pending" and not state.scheduled and not state.reason and bool(state.created_at)
    return pending and age_s(state.created_at) > _PENDING_GRACE_S


def pod_remarks(state: PodState) -> list[str]:
    """Return the remarks for the status table about a Pod whose server responds."""
    outdated = "image changed" if state.changed_images else "old Pod template"
    return [*filter(None, (state.reason, state.recent_oom_kill)), *([outdated] if state.outdated else [])]


def log_hints(states: Sequence[PodState], outcomes: Mapping[Member, object]) -> list[str]:
    """Return `kubectl logs` hints for Pods that Kubernetes reports no problem with, but that are not listening.

    `outcomes` is the result of querying each member.
    """
    with_outcome = [(state, outcomes.get(state.member)) for state in states if not state.reason]
    not_listening = [
        state
        for state, outcome in with_outcome
        if isinstance(outcome, Unreachable) and outcome.reason is UnreachableReason.NOT_LISTENING
    ]
    return [
        f"check the log: `kubectl -n {pod.namespace} logs {pod.pod} -c "
        f"{SENTINEL_CONTAINER if _is_sentinel(pod) else SERVER_CONTAINER}`"
        for pod in not_listening[:_CAUSES_SHOWN]
    ]


def repair_advice(states: Iterable[PodState]) -> list[str]:
    """Return the repair procedure for each Pod whose AOF or RDB file is damaged."""
    return [
        f"if another member serves the data, {state.pod} resynchronizes by itself. Otherwise its files are kept, and "
        "its server container stays running from about a minute after the first crash: run "
        f"`{_run_script(state.namespace, state.pod, 'repair.sh truncate')}` to keep the writes before the damage in "
        "its AOF, or `repair.sh discard` to start it empty"
        for state in states
        if state.reason == DATA_DAMAGED
    ][:_CAUSES_SHOWN]


def overload_advice(namespace: str, outcomes: Iterable[object]) -> list[str]:
    """Return the fixes for servers that are blocked by a script or have reached `maxclients`.

    `outcomes` has the result of querying each member. Sentinels are ignored.
    """
    servers = [one for one in outcomes if isinstance(one, Unreachable) and not isinstance(one.member, Sentinel)]
    busy = [one.endpoint.pod for one in servers if one.reason is UnreachableReason.BUSY]
    full = [one.endpoint.pod for one in servers if one.reason is UnreachableReason.TOO_MANY_CLIENTS]
    advice = [
        f"if another member can serve its data, {pod} recovers by itself. Otherwise wait for its script to end, or run "
        f"`{_run_script(namespace, pod, 'cli.sh script kill')}` (`function kill` for a function). If the script has "
        "already written, only `cli.sh shutdown nosave` stops it, which loses the data that is on neither a volume nor "
        "a replica"
        for pod in busy[:_CAUSES_SHOWN]
    ]
    if full:
        advice.append(
            f"raise `config.maxclients`, which needs no restart, or stop the clients that hold the connections to "
            f"{', '.join(full[:_NAMES_SHOWN])}"
        )
    return advice


def _run_script(namespace: str, pod: str, command: str) -> str:
    return f"kubectl -n {namespace} exec {pod} -c {SERVER_CONTAINER} -- sh /etc/valkey/{command}"


def unreachable_reason(state: PodState, outcome: object) -> str:
    """Return why a Pod's server did not respond, for the status table. `outcome` is the result of querying it."""
    if state.reason:
        # The conditions give the details, once for all Pods with the same cause.
        return state.reason
    if isinstance(outcome, Unreachable):
        cause = outcome.cause or outcome.detail
        return f"{cause}; {state.recent_oom_kill}" if state.recent_oom_kill else cause
    return f"Pod is {state.phase}"


def _advice(group: Sequence[PodState]) -> Iterator[str]:
    state = group[0]
    if any(image.container == state.container for image in state.changed_images):
        yield "run `pulumi up` to replace the Pods whose image was changed"
    elif state.reason in IMAGE_REASONS:
        setting = f"{_image_setting(state)}: {state.image}" if state.image else _image_setting(state)
        yield f"check {setting} (the name, the tag, and that the nodes can reach the registry)"
    elif state.reason == NODE_LOST:
        yield from _lost_node_advice(group)
    elif state.reason in (SCALED_DOWN, *NO_WORKLOAD_REASONS):
        yield from _workload_advice(state)
    elif state.reason == NOT_SELECTED:
        labels = " ".join(state.missing_labels)
        pods = " ".join(pod.pod for pod in group)
        command = f"kubectl -n {state.namespace} label --overwrite pod {pods} {labels}"
        yield f"restore the labels: `{command}`; `pulumi up` also does this if it may `patch` Pods"
    elif state.reason == "PodUnschedulable":
        yield from _scheduling_advice(state)
        yield from _discard_advice(group)
    elif state.reason == "CreateContainerConfigError":
        no_user = "set `podSecurityContext.runAsUser`, because the platform assigns no UID"
        yield no_user if _NO_USER in state.message else "create the missing Secret, ConfigMap or key"
    elif state.reason == "FailedCreate":
        yield from _creation_advice(state)
    elif state.reason == TERMINATING:
        yield from _termination_advice(group)
    elif state.reason in _CRASH_REASONS:
        yield from repair_advice(group) or [_crash_advice(state)]


def _creation_advice(state: PodState) -> Iterator[str]:
    rejection = rejection_of(state.message)
    if rejection is Rejection.QUOTA_FULL:
        yield f"raise the quota (`kubectl -n {state.namespace} describe quota`), or ask for fewer or smaller Pods"
    elif rejection is Rejection.NO_PRIORITY_CLASS:
        yield "create the PriorityClass, or correct `scheduling.priorityClassName`"
    elif advice := quota_advice(state.message):
        yield advice


def _lost_node_advice(group: Sequence[PodState]) -> Iterator[str]:
    for node in sorted({pod.node for pod in group}):
        yield f"restore node {node}; if it is permanently lost, `kubectl delete node {node}` releases its Pods"
    if not all(pod.has_claim for pod in group):
        yield "`pulumi up` replaces a Pod without a volume once another member has taken over"


def _workload_advice(state: PodState) -> Iterator[str]:
    """Yield advice for a workload that was scaled down or deleted outside Pulumi."""
    yield f"run `pulumi up --refresh` to restore the {state.workload_kind}"
    if state.orphaned:
        yield "do not delete the orphaned Pods: the StatefulSet adopts them with their data"
    elif state.reason in NO_WORKLOAD_REASONS and not _is_sentinel(state):
        yield "Pods without volumes restart empty, which requires `allowDataLoss` if no copy of the data is left"


def _termination_advice(group: Sequence[PodState]) -> Iterator[str]:
    """Yield advice for the first Pod that is stuck terminating. Pods that are not overdue need none."""
    for state in [pod for pod in group if pod.stuck_terminating][:1]:
        kubectl = f"`kubectl -n {state.namespace}"
        yield (
            f"find out why the Pod is stuck terminating: {kubectl} describe pod {state.pod}`; once you are sure that "
            f"its server has stopped, run {kubectl} delete pod --force {state.pod} {_NO_WAIT}`"
        )


def _crash_advice(state: PodState) -> str:
    if state.out_of_memory:
        # The log of an OOM-killed container ends abruptly and does not show the cause.
        return _memory_advice(state)
    container = f" -c {state.container}" if state.container else ""
    return f"check the log: `kubectl -n {state.namespace} logs {state.pod}{container} --previous`"


def _memory_advice(state: PodState) -> str:
    """Return the advice for an OOM-killed container."""
    if _is_sentinel(state) and not _is_sidecar(state):
        return "raise the memory limit in the Sentinels' `resources.limits`"
    if state.container not in ("", SERVER_CONTAINER):
        return f"raise the memory limit in `{_spec_key(state.container, 'resources')}.limits`"
    return SERVER_MEMORY_ADVICE


def _scheduling_advice(state: PodState) -> Iterator[str]:
    """Yield advice for an unschedulable Pod, which lacks a volume, a suitable node, or resources."""
    lacks_volume = _NO_VOLUME.search(state.message) is not None
    scope = "the Sentinels' " if _is_sentinel(state) else ""
    if lacks_volume:
        yield (
            f"set {scope}`persistence.storageClassName` to an existing StorageClass (required if there is no default "
            "one), and `persistence.size` to a size that it can provision; "
            f"`kubectl -n {state.namespace} describe pvc` shows why the PVC is unbound"
        )
    is_elsewhere = _VOLUME_ELSEWHERE.search(state.message) is not None
    if is_elsewhere and _OTHER_NODES_SELECTED in state.message:
        yield (
            "if `scheduling` selects nodes that cannot attach the volume, revert it, or replace the volumes as in "
            "docs/how-to/schedule-pods.md#move-to-another-node-pool-or-zone"
        )
    if is_elsewhere:
        yield (
            "restore a node that can mount the volume: `kubectl describe pv` shows the required zone or node under "
            "Node Affinity"
        )
    violates_rule = _SCHEDULING_RULE.search(state.message) is not None
    if violates_rule:
        yield f"add a node that satisfies {scope}`scheduling`, or relax it, e.g. change a Required spread to Preferred"
    is_explained = lacks_volume or is_elsewhere or violates_rule
    if not is_explained or "Insufficient" in state.message:
        yield f"add node capacity, or lower {scope}`resources`"


def _discard_advice(group: Sequence[PodState]) -> Iterator[str]:
    """Yield the command that replaces the volume of each Pod that cannot reach it, if another member has the data."""
    for state in [pod for pod in group if pod.data_on and _VOLUME_ELSEWHERE.search(pod.message)][:_NAMES_SHOWN]:
        yield (
            f"if the volume of {state.pod} is permanently lost with its node, discard it with `valkeyctl replace "
            f"{state.pod.removesuffix(f'-{state.member}')} {state.pod} -n {state.namespace}`, and the member "
            f"resynchronizes from {state.data_on}"
        )


def _image_setting(state: PodState) -> str:
    if _is_sentinel(state):
        # The setting's path differs between an instance's own Sentinels and a shared set.
        return f"the Sentinels' `{_spec_key(state.container, 'image') if _is_sidecar(state) else 'image'}`"
    return f"`{_spec_key(state.container, 'image')}`"


def _is_sentinel(state: PodState) -> bool:
    return isinstance(state.member, Sentinel)


def _by_cause(states: Sequence[PodState]) -> list[list[PodState]]:
    causes: dict[tuple[str, ...], list[PodState]] = {}
    for state in states:
        if state.reason:
            causes.setdefault(_cause(state), []).append(state)
    return list(causes.values())


def _cause(state: PodState) -> tuple[str, ...]:
    if state.reason in IMAGE_REASONS and state.image:
        return ("image", state.container, state.image)
    return (state.reason, state.container, _VARIABLE_PARTS.sub("", state.message))


def _describe_group(group: Sequence[PodState]) -> str:
    # Prefer the registry's error message to the uninformative one of ImagePullBackOff.
    representative = next((state for state in group if state.reason != "ImagePullBackOff"), group[0])
    container = f"container {representative.container}: " if _is_sidecar(representative) else ""
    details = f" ({representative.message})" if representative.message else ""
    return f"{_names(group)}: {container}{representative.reason}{details}"


def _names(states: Sequence[PodState]) -> str:
    return join_names([state.pod for state in states], _NAMES_SHOWN)


def _condition(kind: str, failing: Sequence[PodState], fallback: str) -> Condition:
    if not failing:
        return Condition(kind, Status.TRUE, "AllPods")
    unexplained = [state for state in failing if not state.reason]
    lines = [*map(_describe_group, _by_cause(failing)), *([_names(unexplained)] if unexplained else [])]
    first = next((state.reason for state in failing if state.reason), fallback)
    return Condition(kind, Status.FALSE, first, "; ".join(_truncated(lines, _CAUSES_SHOWN)))


def paused_condition(running: Sequence[str]) -> Condition:
    """Return the Paused condition, which is true if `running` (see `discovery.running_pods`) is empty."""
    if not running:
        return Condition("Paused", Status.TRUE, "NoPods", "all Pods are stopped; their volumes are retained")
    message = f"the instance is set to paused, but these Pods have not stopped: {join_names(running, _NAMES_SHOWN)}"
    return Condition("Paused", Status.FALSE, "PodsRunning", message)
