"""The labels by which StatefulSets select their Pods, put back where somebody has taken them away.

A StatefulSet lets go of a Pod that lacks one, and can't make another of that name: its member counts as absent, while
its server runs on. Pulumi doesn't know Pods, and so can't put that right.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.kube.access import Api, path_of
from valkeyctl.kube.errors import ApiForbidden, ApiNotFound
from valkeyctl.kube.pods import PodFacts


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
