"""Replaces Pods of a former template, whatever the architecture; whose turn it is, others decide."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane import Member
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.kube.access import Api, Object, path_of
from valkeyctl.kube.directory import Directory
from valkeyctl.kube.eviction import delete_now, evict
from valkeyctl.kube.labels import SERVER_CONTAINER, config_name
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.lifecycle.account import MORE_TIME
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.refusals import Refusals
from valkeyctl.lifecycle.roll_steps import Replace

OBSERVED_S = 30.0
"""How long the StatefulSets' controller may take to notice what was declared."""
TOLD_AFTER_S = 3.0
"""A Pod counts as Ready some seconds after its server is in sync: what a budget says until then needn't be told."""
MAY_GO = "a disruption budget lets its Pod go"
"""What is waited for after a refusal."""
FACTS_S = 1.0
"""How old what is known of the Pods may be while the data plane is at work."""
_PAUSE_S = 0.1


@dataclass(frozen=True)
class Hands:
    """What replacing is given to work with.

    `may_go_on` raises where the work must stop; `did` keeps a step that was done, `warn` shouts one, `tell` shows a
    line; `replaced` hears whose Pods are new.
    """

    may_go_on: Callable[[], None]
    did: Callable[[CompletedStep], None]
    warn: Callable[[str], None]
    tell: Callable[[str], None]
    replaced: Callable[[Sequence[Member]], None]
    deadline: Deadline


@dataclass
class Replacing:
    """The Pods of one instance, over one run. `leaving`: members that exist and aren't declared any more."""

    api: Api
    place: Place
    directory: Directory
    members: Sequence[Member]
    leaving: Sequence[Member]
    hands: Hands
    facts: Sequence[PodFacts] = ()
    looked_at: float = field(default=float("-inf"))
    _settings_at: str = ""
    _total: int = 0
    _refusals: Refusals = field(init=False)

    def __post_init__(self) -> None:
        self._refusals = Refusals(self.place.instance)

    @property
    def outdated(self) -> list[PodFacts]:
        """The Pods of a former template, as last seen, and those that can't start by former settings."""
        return [fact for fact in self.facts if fact.outdated]

    @property
    def progress(self) -> str:
        """How far it is, to go before a line of progress; "" where nothing is rolled."""
        return f"{self._total - len(self.outdated)} of {self._total} Pods are new; " if self._total else ""

    def look(self, *, if_older_than_s: float = 0.0) -> None:
        """Reads the facts of all members' Pods, unless they are known well enough."""
        if time.monotonic() - self.looked_at < if_older_than_s:
            return
        facts = pod_facts(self.directory, self.members)
        self.facts = [replace(one, outdated=True) if fails_by(one, self._settings_at) else one for one in facts]
        self.looked_at = time.monotonic()
        self._total = max(self._total, len(self.outdated))

    def follow(self, *, missing: bool) -> None:
        """Looks again, now and then, while Pods are outdated or a member is `missing`: one that can't start by former
        settings shows it only between two of its starts.
        """
        if missing or self.outdated:
            self.look(if_older_than_s=FACTS_S)

    def await_controllers(self) -> None:
        """Which Pods are outdated can be told only when the StatefulSets' controller has seen the newest templates."""
        until = min(time.monotonic() + OBSERVED_S, self.hands.deadline.at)
        while unseen := [name_of(one) for one in self.directory.workloads() if not is_observed(one)]:
            self.hands.may_go_on()
            if time.monotonic() >= until:
                raise Blocked(
                    f"the StatefulSet controller hasn't taken notice of {', '.join(unseen[:4])} for {OBSERVED_S:.0f} s",
                    where=self.place.instance,
                    remedy="See whether the cluster's kube-controller-manager runs.",
                )
            time.sleep(_PAUSE_S)
        path = path_of("v1", "configmaps", self.place.namespace, config_name(self.place.instance))
        self._settings_at = changed_at(self.api.find(path) or {})
        self.look()

    def late(self, why: str) -> DeadlineExceeded:
        """What a person is told where the time is over before all Pods are new."""
        return DeadlineExceeded(
            f"not all Pods were replaced in time: {len(self.outdated)} of {self._total} are left"
            f"{f': {why}' if why else ''}",
            where=self.place.instance,
            remedy=MORE_TIME,
        )

    def replace(self, step: Replace) -> bool:
        """Evicts these members' Pods; deletes them where they serve nothing. Whether any goes.

        A budget is asked once, and what it refuses is left: what was safe when this was planned needn't be at the next
        try. Errors: Blocked, where it has refused for too long; those of the API.
        """
        facts = {fact.member: fact for fact in self.facts}
        gone: list[Member] = []
        for member in step.members:
            self.hands.may_go_on()
            fact = facts[member]
            if step.idle:
                delete_now(self.api, self.place.namespace, fact.pod, uid=fact.uid)
            elif not self._evict(fact, ours=bool(gone)):
                break
            gone.append(member)
            if step.loses:
                self.hands.warn(f"{fact.pod}: the data goes with the Pod, as `allowDataLoss` permits")
            why = f", which couldn't start ({fact.reason or fact.phase})" if step.idle else ""
            self.hands.did(CompletedStep(f"{member}: replace its Pod{why}", frozenset({member.shard})))
        if gone:
            self.hands.replaced(gone)
            # What is known of these Pods is known to be wrong now.
            self.looked_at = float("-inf")
        return bool(gone)

    def _evict(self, fact: PodFacts, *, ours: bool) -> bool:
        """Whether the Pod goes. `ours`: Pods of other shards were evicted in the same step.

        The instance's own budget allows one Pod at a time. Where a person allowed several shards at a time, or a Pod
        that is leaving isn't Ready and never may be, that this budget alone refuses is no reason to wait: the plan has
        weighed all that it protects.
        """
        if self._refusals.is_recent(fact):
            return False
        refusal = evict(self.api, self.place.namespace, fact.pod, uid=fact.uid)
        if not refusal:
            return True
        of_ours = f"disruption budget {self.place.instance} needs" in refusal
        if of_ours and (ours or self._leavers_arent_ready()):
            delete_now(self.api, self.place.namespace, fact.pod, uid=fact.uid)
            return True
        if self._refusals.note(fact, refusal, deadline=self.hands.deadline.at) >= TOLD_AFTER_S:
            self.hands.tell(f"{self.progress}{fact.pod} may not be evicted yet: {refusal}")
        return False

    def _leavers_arent_ready(self) -> bool:
        return bool(self.leaving) and any(not fact.ready for fact in pod_facts(self.directory, self.leaving))


def is_observed(workload: Object) -> bool:
    """Whether a StatefulSet's status is about what is declared in it now."""
    wanted = (workload.get("metadata") or {}).get("generation")
    seen = (workload.get("status") or {}).get("observedGeneration")
    return wanted is None or int(seen or 0) >= int(wanted)


def changed_at(item: Object) -> str:
    """When an object was changed last, as Kubernetes writes times; "" where it doesn't tell. Pure."""
    fields = (item.get("metadata") or {}).get("managedFields") or []
    return max((str(one.get("time") or "") for one in fields), default="")


def fails_by(fact: PodFacts, settings_at: str) -> bool:
    """Whether a Pod's server ends at each start, and the settings have changed since the Pod was made.

    It keeps those that it began with until a server has taken others. Those that running servers are told aren't part
    of the template: once they are corrected, nothing else would replace it.
    """
    crashes = fact.reason == "CrashLoopBackOff" and fact.container == SERVER_CONTAINER and not fact.server_runs
    return crashes and fact.made_at < settings_at


def name_of(workload: Object) -> str:
    """The name of a StatefulSet."""
    return str(workload["metadata"]["name"])
