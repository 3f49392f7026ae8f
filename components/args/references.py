"""Validation of `sentinel.reference`, by which several instances share one set of Sentinels."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TypeVar

from ..names import sentinel_name_problem
from .instance import InstanceSettings
from .replication import FailoverSettings
from .sentinel import SentinelReference, quorum_problems
from .validation import Problem

Any_ = TypeVar("Any_", bound=InstanceSettings)


def sentinel_problems(instances: Mapping[str, InstanceSettings]) -> Iterator[Problem]:
    """Whose Sentinels can't be called after it, and references to what has none. Names of other programs are theirs."""
    for name, instance in instances.items():
        if not isinstance(instance, FailoverSettings):
            continue
        reference = instance.sentinel.reference
        if reference is None:
            if problem := sentinel_name_problem(name):
                yield Problem((name,), name, problem)
            continue
        owner = instances.get(reference.name)
        at = (name, "sentinel", "reference")
        if owner is not None and (not isinstance(owner, FailoverSettings) or owner.sentinel.reference is not None):
            reason = "is an instance of this stack that has no Sentinels of its own"
            yield Problem((*at, "name"), reference.name, reason)
        elif owner is not None and owner.paused and not instance.paused:
            reason = f"{reference.name} is paused, and its Sentinels rest with it; pause this one too, or none"
            yield Problem((*at, "name"), reference.name, reason)
        elif owner is not None and (owner.tls is None) != (instance.tls is None):
            said = "speak no TLS" if owner.tls is None else "speak TLS"
            yield Problem((name, "tls"), instance.tls, f"the Sentinels of {reference.name} {said}: both do, or none")
        elif isinstance(owner, FailoverSettings) and _differs(reference, owner.sentinel.replicas):
            reason = f"{reference.name} has {owner.sentinel.replicas}; leave it out, and it follows from there"
            yield Problem((*at, "replicas"), reference.replicas, reason)
        else:
            for problem in quorum_problems(_knowing(instance, instances).sentinel):
                yield Problem((name, "sentinel", *problem.path), problem.value, problem.reason)


def watched_by(instance: InstanceSettings) -> str:
    """The name that the Sentinels belong to which an instance refers to; "" where it refers to none."""
    reference = instance.sentinel.reference if isinstance(instance, FailoverSettings) else None
    return reference.name if reference is not None else ""


def referred(instances: Mapping[str, Any_]) -> dict[str, Any_]:
    """The same, where each reference to an instance of the stack knows how many Sentinels that has."""
    return {name: _knowing(instance, instances) for name, instance in instances.items()}


def _knowing(instance: Any_, instances: Mapping[str, InstanceSettings]) -> Any_:
    if not isinstance(instance, FailoverSettings) or instance.sentinel.reference is None:
        return instance
    reference = instance.sentinel.reference
    owner = instances.get(reference.name)
    if not isinstance(owner, FailoverSettings):
        return instance
    known = reference.model_copy(update={"replicas": owner.sentinel.replicas})
    return instance.model_copy(update={"sentinel": instance.sentinel.model_copy(update={"reference": known})})


def _differs(reference: SentinelReference, replicas: int) -> bool:
    return "replicas" in reference.model_fields_set and reference.replicas != replicas
