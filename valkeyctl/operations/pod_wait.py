"""Waiting for Pods: detects stuck Pods, and repairs drift of Pod labels and StatefulSet sizes."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from valkeyctl.dataplane.cluster.state import PATIENCE_S, ClusterState
from valkeyctl.dataplane.errors import Blocked
from valkeyctl.dataplane.model import Member, so_many
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.kube.client import Api, path_of
from valkeyctl.kube.discovery import Directory, shard_of
from valkeyctl.kube.errors import ApiForbidden, ApiNotFound, KubeError
from valkeyctl.kube.pod_diagnosis import advice, trouble
from valkeyctl.kube.pods import NO_ROOM, NO_WORKLOAD, NOT_SELECTED, SCALED_DOWN, PodFacts, pod_facts

# ----------------------------------------------------------------------------------------------------------------------
# How long Pods that don't start are waited for: as long as waiting may help, and no longer.

#: For how many seconds a Pod may show a reason, without its server answering meanwhile, until the work ends over it.
#: What nobody but a person can mend is told at once, and so is a StatefulSet that went, asks for too few Pods, or lost
#: one: `up` has had its turn to put it right. A registry may have a bad moment, of which the second try tells;
#: a server may fail to start because of another; a quota is lifted by somebody else.
STUCK_POD_TIMEOUT_S: dict[str, float] = {
    NO_WORKLOAD: 4.0,
    SCALED_DOWN: 4.0,
    NOT_SELECTED: 4.0,
    "InvalidImageName": 4.0,
    "ErrImageNeverPull": 4.0,
    "ErrImagePull": 20.0,
    "ImagePullBackOff": 20.0,
    "CreateContainerConfigError": 20.0,
    "CreateContainerError": 20.0,
    "RunContainerError": 20.0,
    "CrashLoopBackOff": 25.0,
    "FailedCreate": 120.0,
}
#: What registries say of an image that they don't have: then there is nothing to wait for.
NO_SUCH_IMAGE = ("not found", "manifest unknown", "does not exist", "name unknown")
NO_SUCH_IMAGE_S = 4.0


@dataclass
class PodStartDeadline:
    """Since when each member's Pod can't start. A container that crashes again and again runs now and then: that it
    answers is what ends it.
    """

    _since: dict[Member, float] = field(default_factory=dict[Member, float])

    def answered(self, members: Collection[Member]) -> None:
        """Members that answer are well."""
        for member in members:
            self._since.pop(member, None)

    def judge(self, facts: Sequence[PodFacts]) -> None:
        """Raises Blocked once waiting for one of these Pods won't help. Those of a former template aren't looked at:
        they are replaced.
        """
        now = time.monotonic()
        hopeless: list[PodFacts] = []
        for fact in facts:
            if not fact.stuck or fact.outdated:
                continue
            since = self._since.setdefault(fact.member, now)
            if now - since >= patience_s(fact):
                hopeless.append(fact)
        if hopeless:
            raise stuck(hopeless)

    def forget(self, members: Collection[Member]) -> None:
        """These members' Pods are new ones."""
        for member in members:
            self._since.pop(member, None)


def patience_s(fact: PodFacts) -> float:
    """How long this Pod's trouble is waited out."""
    longest = STUCK_POD_TIMEOUT_S.get(fact.reason, 120.0)
    if fact.reason in ("ErrImagePull", "ImagePullBackOff") and any(word in fact.message for word in NO_SUCH_IMAGE):
        return min(longest, NO_SUCH_IMAGE_S)
    return longest


def stuck(facts: Sequence[PodFacts]) -> Blocked:
    """What a person is told of Pods that can't start."""
    names = ", ".join(fact.pod for fact in facts[:4])
    more = f" and {len(facts) - 4} more" if len(facts) > 4 else ""
    todo = "; ".join(advice(facts)) or "see what keeps them from it"
    remedy = f"{todo[0].upper()}{todo[1:]}."
    if any(fact.reason not in (NO_WORKLOAD, SCALED_DOWN, NOT_SELECTED) for fact in facts):
        remedy += " Correct it and run it again: these Pods are then replaced."
    # Those run, and nobody can tell where.
    what = "Pods aren't found" if all(fact.reason == NOT_SELECTED for fact in facts) else "Pods can't start"
    return Blocked(f"{what}: {names}{more}", remedy=remedy)


# ----------------------------------------------------------------------------------------------------------------------
# Whether it is worth waiting for members that don't answer: Kubernetes is asked what is wrong with their Pods.

#: Kubernetes is asked what is wrong with missing Pods after they have been missed for so long, and again each so often.
POD_LOOK_S = 2.0


@dataclass
class PodWatch:
    """Of one run. `tell` takes a line of progress."""

    directory: Directory
    tell: Callable[[str], None]
    patience: PodStartDeadline = field(default_factory=PodStartDeadline)
    _looked_at: float = 0.0

    def look(
        self,
        missing_for_s: Iterable[float],
        everybody: Collection[Member],
        awaited: Callable[[], Collection[Member]],
        leaving: Collection[Member] = (),
    ) -> bool:
        """Says what keeps those Pods that are waited for; whether there is no room for one of them. Raises Blocked
        where no waiting helps.

        Those that are `leaving` may well have no StatefulSet any more.
        """
        now = time.monotonic()
        if now - self._looked_at < POD_LOOK_S or not any(for_s >= POD_LOOK_S for for_s in missing_for_s):
            return False
        self._looked_at = now
        wanted = awaited()
        every = self.facts(everybody)
        facts = [fact for fact in every if fact.member in wanted]
        lines = trouble(facts)
        if lines:
            self.tell(f"waiting for Pods: {'; '.join(lines[:3])}{' …' if len(lines) > 3 else ''}")
        # As long as there are Pods that leave, they may make room.
        patient = NO_ROOM if any(fact.member in leaving and fact.phase != "Absent" for fact in every) else ()
        judged = [fact for fact in facts if fact.reason != NO_WORKLOAD or fact.member not in leaving]
        self.patience.judge([fact for fact in judged if fact.reason not in patient])
        return any(fact.reason in NO_ROOM for fact in facts)

    def facts(self, members: Collection[Member]) -> list[PodFacts]:
        """What Kubernetes says of these members' Pods; nothing where the API server can't be asked."""
        try:
            return pod_facts(self.directory, members)
        except KubeError:
            return []


# ----------------------------------------------------------------------------------------------------------------------
# The labels by which StatefulSets select their Pods, put back where somebody has taken them away.
#
# A StatefulSet lets go of a Pod that lacks one, and can't make another of that name: its member counts as absent, while
# its server runs on. Pulumi doesn't know Pods, and so can't put that right.


def put_back_labels(api: Api, facts: Iterable[PodFacts]) -> list[CompletedStep]:
    """Gives these Pods the labels that they lack; a line for each that got some. Idempotent. Errors: those of the API.

    Who may not do it reads the command later, as of any Pod that waiting doesn't help.
    """
    told: list[CompletedStep] = []
    for fact in facts:
        if fact.lacks:
            path = path_of("v1", "pods", fact.namespace, fact.pod)
            with suppress(ApiForbidden, ApiNotFound):
                api.merge(path, {"metadata": {"labels": dict(one.split("=", 1) for one in fact.lacks)}})
                message = f"{fact.pod}: has {' '.join(fact.lacks)} again, by which its StatefulSet selects it"
                told.append(CompletedStep(message, frozenset({fact.member.shard})))
    return told


# ----------------------------------------------------------------------------------------------------------------------
# How many Pods StatefulSets ask for, where Pulumi doesn't put that right, or not in time.
#
# All is to be called under the instance's Lease, and raises the errors of the API.


def put_back_sizes(directory: Directory, members: Collection[Member]) -> list[CompletedStep]:
    """Has every StatefulSet ask for all of its declared `members`; a line for each that didn't. Idempotent.

    An `up` writes StatefulSets before it comes here, unless its state has them right already: after a pause that was
    killed, or `kubectl scale`, that is wrong until it is refreshed.
    """
    told: list[CompletedStep] = []
    for name, shard, asked in _asked(directory):
        wanted = sum(1 for member in members if member.shard == shard)
        if asked is not None and asked < wanted:
            _ask_for(directory, name, wanted)
            message = f"{name}: asks for {so_many(wanted, 'Pod')} again, as declared; it asked for {asked}"
            told.append(_scaled(directory, name, message))
    return told


def make_room(directory: Directory, k: ClusterState, *, sure_after_s: float = PATIENCE_S) -> list[CompletedStep]:
    """Has the StatefulSets of shards that have left ask for no Pod; a line for each that did. Idempotent.

    For Pods that find no room: Pulumi deletes those StatefulSets only when the `SlotAssignment` is done, which waits
    for
    these Pods. And where Pulumi doesn't know them, since the `up` that made them was killed: their Pods, which are
    never ready, would keep others from being evicted. Should the shards be declared again, they get their number back
    as above.
    """
    told: list[CompletedStep] = []
    for name in idle_shards(directory, k, sure_after_s=sure_after_s):
        _ask_for(directory, name, 0)
        told.append(_scaled(directory, name, f"{name}: asks for no Pod any more; the shard has left"))
    return told


def idle_shards(directory: Directory, k: ClusterState, *, sure_after_s: float) -> list[str]:
    """The StatefulSets of shards that have left, and that still ask for Pods."""
    shards = shards_that_left(k, sure_after_s)
    return [name for name, shard, asked in _asked(directory) if shard in shards and asked != 0]


def shards_that_left(k: ClusterState, sure_after_s: float = PATIENCE_S) -> tuple[int, ...]:
    """The leaving shards whose members hold no key, and know nobody any more. Pure.

    One that hasn't answered for `sure_after_s`, and that nobody knows, counts as such: it may itself have found no
    room. But only where those who answer know whose each slot is; else it may own some.
    """
    left = {member for member, node in k.released.items() if not node.keys and not node.peers}
    if not k.free and all(k.ghost_of_id[node_id].member is not None for node_id in k.lost):
        left |= {m for m in k.unheard if m.shard not in k.draining and k.silent_for(m, sure_after_s)}
    staying = {member.shard for member in k.spec.leaving if member not in left}
    return tuple(shard for shard in k.spec.leaving_shards if shard not in staying)


def _asked(directory: Directory) -> list[tuple[str, int | None, int | None]]:
    """Each StatefulSet with its shard and for how many Pods it asks, None where it doesn't say."""
    found: list[tuple[str, int | None, int | None]] = []
    for workload in directory.workloads():
        name, asked = str(workload["metadata"]["name"]), (workload.get("spec") or {}).get("replicas")
        found.append((name, shard_of(name, directory.instance), None if asked is None else int(asked)))
    return found


def _scaled(directory: Directory, name: str, message: str) -> CompletedStep:
    """Return the record that reports a change of the replica count of the StatefulSet `name`."""
    shard = shard_of(name, directory.instance)
    return CompletedStep(message, frozenset(() if shard is None else (shard,)))


def _ask_for(directory: Directory, name: str, replicas: int) -> None:
    directory.api.merge(path_of("apps/v1", "statefulsets", directory.namespace, name), {"spec": {"replicas": replicas}})
