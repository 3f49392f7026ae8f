"""Diagnosis of stuck Pods: the cause, and how to fix it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

from valkeyctl.dataplane.cluster.conditions import Condition, Status
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.dataplane.view import Unreachable, Why
from valkeyctl.kube.client import age_s
from valkeyctl.kube.labels import SENTINEL_CONTAINER, SERVER_CONTAINER
from valkeyctl.kube.pods import NO_WORKLOAD, NODE_LOST, NOT_SELECTED, OUT_OF_MEMORY, SCALED_DOWN, TERMINATING, PodFacts

_UNTOLD_S = 60.0
"""So long a Pod may take to get a node before it is told where to look."""
_NAMES_SHOWN = 6
_CAUSES_SHOWN = 4
#: An image that can't be had shows these in turn, a moment each.
_IMAGE_REASONS = frozenset({"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"})
#: What makes equal messages differ: the names of Pods and StatefulSets, their ids, and how long something is put off.
_OWN = re.compile(r"-s\d+(-\d+)?\b|pod=\S+|\b\d+(m|s)(\d+s)?\b|\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b")
#: What the scheduler says of a Pod whose claims get no volume: no such class, none by default, or too little space.
_NO_VOLUME = re.compile("unbound (immediate )?PersistentVolumeClaims|persistent volumes to bind|enough free storage")
#: What it says of one whose volume is in a zone, or on a node, where no node takes the Pod.
_VOLUME_ELSEWHERE = re.compile("volume node affinity|PersistentVolume's node affinity|no available volume zone")
_STARTS_NOT = frozenset({"CrashLoopBackOff", "RunContainerError", "CreateContainerError", "Error", OUT_OF_MEMORY})


def trouble(facts: Sequence[PodFacts]) -> list[str]:
    """One line for each cause, with the Pods that share it: `sessions-s0-0, sessions-s1-0: ErrImagePull (…)`."""
    return [_line(same) for same in _by_cause(facts)]


def with_pods(what: str, lines: Sequence[str]) -> str:
    """`what`, and after it the lines of `trouble`: `Pods can't start. Pods: sessions-s0-0: ErrImagePull (…)`."""
    return f"{what}. Pods: {'; '.join(lines)}" if lines else what


def pod_conditions(facts: Sequence[PodFacts]) -> tuple[Condition, ...]:
    """PodsScheduled, PodsStarted and PodsOutdated; each names the Pods and what Kubernetes says of them."""
    unscheduled = [f for f in facts if not f.scheduled]
    unstarted = [f for f in facts if f.scheduled and (f.reason == NODE_LOST or f.terminating or not f.started)]
    outdated = [f.pod for f in facts if f.outdated]
    nowhere = "PodAbsent" if all(f.phase == "Absent" for f in unscheduled) else "PodUnschedulable"
    return (
        _condition("PodsScheduled", unscheduled, nowhere),
        _condition("PodsStarted", unstarted, "ContainersNotRunning"),
        Condition(
            "PodsOutdated",
            Status.TRUE if outdated else Status.FALSE,
            "RevisionBehind" if outdated else "AllCurrent",
            f"still run the former template: {', '.join(outdated)}" if outdated else "",
        ),
    )


def pending_roll(facts: Sequence[PodFacts]) -> tuple[str, ...]:
    """What an `up` does about Pods that are older than their template; nothing where there are none."""
    older = [fact for fact in facts if fact.outdated]
    return (f"replace the Pods that are older than their template: {_names(older)}",) if older else ()


def advice(facts: Sequence[PodFacts]) -> list[str]:
    """What a person can do about each cause, without repeating itself; nothing where waiting is all there is."""
    causes = [line for same in _by_cause(facts) for line in _advice(same)]
    causes += [
        f"see what {fact.pod} waits for: `kubectl -n {fact.namespace} describe pod/{fact.pod}`, and "
        f"`pvc/data-{fact.pod}` where it has a volume"
        for fact in [one for one in facts if _waits_untold(one)][:1]
    ]
    # What runs again shows no cause, and is killed again.
    return list(dict.fromkeys([*causes, *(_more_memory(fact) for fact in facts if fact.killed)]))


def _waits_untold(fact: PodFacts) -> bool:
    """Whether a Pod gets no node, and doesn't say why: so it is where its volume is being made, or can't be."""
    waits = fact.phase == "Pending" and not fact.scheduled and not fact.reason and bool(fact.made_at)
    return waits and age_s(fact.made_at) > _UNTOLD_S


def remarks(fact: PodFacts) -> list[str]:
    """What is to be told of the Pod of a server that answers, for a table that names the Pod."""
    return [*filter(None, (fact.reason, fact.killed)), *(["old Pod template"] if fact.outdated else [])]


def logs_to_read(facts: Sequence[PodFacts], outcomes: Mapping[Member, object]) -> list[str]:
    """Where a person sees why servers don't run, or don't listen, with whose Pods Kubernetes sees nothing wrong.

    `outcomes`: what asking each of them has shown.
    """
    asked = [(fact, outcomes.get(fact.member)) for fact in facts if not fact.reason]
    silent = [fact for fact, told in asked if isinstance(told, Unreachable) and told.why is Why.NOT_LISTENING]
    return [
        f"see why: `kubectl -n {one.namespace} logs {one.pod} -c "
        f"{SENTINEL_CONTAINER if _is_sentinel(one) else SERVER_CONTAINER}`"
        for one in silent[:_CAUSES_SHOWN]
    ]


def why_silent(fact: PodFacts, outcome: object) -> str:
    """Why a Pod's server tells nothing, for a table that names the Pod. `outcome`: what asking it has shown."""
    if fact.reason:
        # One word for each: the conditions say more, and once for all that share it.
        return fact.reason
    if isinstance(outcome, Unreachable):
        told = outcome.cause or outcome.detail
        return f"{told}; {fact.killed}" if fact.killed else told
    return f"Pod is {fact.phase}"


def _advice(same: Sequence[PodFacts]) -> Iterator[str]:
    fact = same[0]
    if fact.reason in _IMAGE_REASONS:
        named = f"{_image_setting(fact)}: {fact.image}" if fact.image else _image_setting(fact)
        yield f"check {named} (its name, its tag, and that the nodes reach the registry)"
    elif fact.reason == NODE_LOST:
        for node in sorted({one.node for one in same}):
            yield f"bring node {node} back; where it is gone for good, `kubectl delete node {node}` frees its Pods"
    elif fact.reason in (SCALED_DOWN, NO_WORKLOAD):
        yield from _advice_on_the_workload(fact)
    elif fact.reason == NOT_SELECTED:
        labels, pods = " ".join(fact.lacks), " ".join(one.pod for one in same)
        command = f"kubectl -n {fact.namespace} label --overwrite pod {pods} {labels}"
        yield f"put that back: `{command}`; `pulumi up` does it, too, where it may `patch` Pods"
    elif fact.reason == "PodUnschedulable":
        yield from _advice_on_room(fact)
    elif fact.reason == "CreateContainerConfigError":
        yield "make what is named here (a Secret, a ConfigMap, a key of it)"
    elif fact.reason == "FailedCreate" and "exceeded quota" in fact.message:
        yield f"raise the quota (`kubectl -n {fact.namespace} describe quota`), or declare less"
    elif fact.reason == TERMINATING:
        yield from _advice_on_the_overdue(same)
    elif fact.reason in _STARTS_NOT:
        yield _advice_on_a_crash(fact)


def _advice_on_the_workload(fact: PodFacts) -> Iterator[str]:
    """Of a StatefulSet that somebody has scaled, or deleted."""
    yield "run `pulumi up --refresh`: it puts back what is declared"
    if fact.orphaned:
        yield "leave the Pods that are still there as they are: they are taken up again, with their data"
    elif fact.reason == NO_WORKLOAD and not _is_sentinel(fact):
        yield "what had no volumes comes back empty, which takes `allowDataLoss: true` where no copy is left"


def _advice_on_the_overdue(same: Sequence[PodFacts]) -> Iterator[str]:
    """Of Pods that are to end: most do so by themselves, in their time."""
    for fact in [one for one in same if one.overdue][:1]:
        kubectl = f"`kubectl -n {fact.namespace}"
        yield (
            f"see what keeps it from ending: {kubectl} describe pod {fact.pod}`; once its server surely doesn't run "
            f"any more, {kubectl} delete pod --force {fact.pod}` makes room for a new one"
        )


def _advice_on_a_crash(fact: PodFacts) -> str:
    if fact.out_of_memory:
        # Its log ends in the middle, and says nothing of it.
        return _more_memory(fact)
    container = f" -c {fact.container}" if fact.container else ""
    return f"see why: `kubectl -n {fact.namespace} logs {fact.pod}{container} --previous`"


def _more_memory(fact: PodFacts) -> str:
    """What a container takes that was killed for want of memory."""
    if _is_sentinel(fact):
        return "declare more memory under the Sentinels' `resources.limits`"
    if fact.container not in ("", SERVER_CONTAINER):
        return "declare more memory under `agent.resources.limits`"
    return "declare more memory under `resources.limits`, or a smaller `config.maxmemory`"


def _advice_on_room(fact: PodFacts) -> Iterator[str]:
    """What a Pod that has no node lacks: a volume, a node where its volume is, or room."""
    lacks_volume = _NO_VOLUME.search(fact.message) is not None
    if lacks_volume:
        whose = "the Sentinels' " if _is_sentinel(fact) else ""
        yield (
            f"name a storage class that the cluster has under {whose}`persistence.storageClassName` (without it the "
            "cluster needs a default one), and a `persistence.size` that it can give; "
            f"`kubectl -n {fact.namespace} describe pvc` says why there is no volume"
        )
    is_elsewhere = _VOLUME_ELSEWHERE.search(fact.message) is not None
    if is_elsewhere:
        yield (
            "bring back a node in the zone where its volume is, or the very node that has it: `kubectl describe pv` "
            "says which, under Node Affinity; no other can mount it"
        )
    if not (lacks_volume or is_elsewhere) or "Insufficient" in fact.message:
        yield "make room on the nodes, or declare smaller `resources`"


def _image_setting(fact: PodFacts) -> str:
    if _is_sentinel(fact):
        # Its place differs between Sentinels of the instance's own and a set for several.
        return "the Sentinels' `image`"
    return "`image`" if fact.container in ("", SERVER_CONTAINER) else "`agent.image`"


def _is_sentinel(fact: PodFacts) -> bool:
    return isinstance(fact.member, Sentinel)


def _by_cause(facts: Sequence[PodFacts]) -> list[list[PodFacts]]:
    causes: dict[tuple[str, ...], list[PodFacts]] = {}
    for fact in facts:
        if fact.reason:
            causes.setdefault(_cause(fact), []).append(fact)
    return list(causes.values())


def _cause(fact: PodFacts) -> tuple[str, ...]:
    if fact.reason in _IMAGE_REASONS and fact.image:
        return ("image", fact.container, fact.image)
    return (fact.reason, fact.container, _OWN.sub("", fact.message))


def _line(same: Sequence[PodFacts]) -> str:
    # Of an image that can't be had the registry's own words say most, and that it is put off least.
    said = next((one for one in same if one.reason != "ImagePullBackOff"), same[0])
    return f"{_names(same)}: {said.reason}{f' ({said.message})' if said.message else ''}"


def _names(facts: Sequence[PodFacts]) -> str:
    names = [fact.pod for fact in facts]
    more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
    return ", ".join(names[:_NAMES_SHOWN]) + more


def _condition(kind: str, failing: Sequence[PodFacts], fallback: str) -> Condition:
    if not failing:
        return Condition(kind, Status.TRUE, "AllPods")
    silent = [fact for fact in failing if not fact.reason]
    lines = [*trouble(failing), *([_names(silent)] if silent else [])]
    first = next((fact.reason for fact in failing if fact.reason), fallback)
    more = f"; and {len(lines) - _CAUSES_SHOWN} more causes" if len(lines) > _CAUSES_SHOWN else ""
    return Condition(kind, Status.FALSE, first, "; ".join(lines[:_CAUSES_SHOWN]) + more)
