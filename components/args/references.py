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
    """Yield the problems with the Sentinels of a stack's instances.

    An instance with its own Sentinels needs a short enough name. A reference to an instance of this stack must be
    consistent with that instance. A name outside the stack may belong to another program, and is not checked here.
    """
    for name, instance in instances.items():
        if not isinstance(instance, FailoverSettings):
            continue
        reference = instance.sentinel.reference
        if reference is None:
            if problem := sentinel_name_problem(name):
                yield Problem((name,), name, problem)
            continue
        owner = instances.get(reference.name)
        path = (name, "sentinel", "reference")
        if owner is not None and (not isinstance(owner, FailoverSettings) or owner.sentinel.reference is not None):
            reason = "is an instance of this stack that has no Sentinels of its own"
            yield Problem((*path, "name"), reference.name, reason)
        elif owner is not None and owner.paused and not instance.paused:
            reason = f"{reference.name} is paused, and its Sentinels rest with it; pause this one too, or none"
            yield Problem((*path, "name"), reference.name, reason)
        elif owner is not None and (owner.tls is None) != (instance.tls is None):
            tls_state = "speak no TLS" if owner.tls is None else "speak TLS"
            yield Problem(
                (name, "tls"), instance.tls, f"the Sentinels of {reference.name} {tls_state}: both do, or none"
            )
        elif isinstance(owner, FailoverSettings) and _differs(reference, owner.sentinel.replicas):
            reason = f"{reference.name} has {owner.sentinel.replicas}; leave it out, and it follows from there"
            yield Problem((*path, "replicas"), reference.replicas, reason)
        else:
            for problem in quorum_problems(_with_resolved_reference(instance, instances).sentinel):
                yield Problem((name, "sentinel", *problem.path), problem.value, problem.reason)


def watched_by(instance: InstanceSettings) -> str:
    """Return the owner of the Sentinels that `instance` references, or "" if it has no reference."""
    reference = instance.sentinel.reference if isinstance(instance, FailoverSettings) else None
    return reference.name if reference is not None else ""


def referred(instances: Mapping[str, Any_]) -> dict[str, Any_]:
    """Return the instances with `sentinel.reference.replicas` filled in for references within the stack."""
    return {name: _with_resolved_reference(instance, instances) for name, instance in instances.items()}


def _with_resolved_reference(instance: Any_, instances: Mapping[str, InstanceSettings]) -> Any_:
    if not isinstance(instance, FailoverSettings) or instance.sentinel.reference is None:
        return instance
    reference = instance.sentinel.reference
    owner = instances.get(reference.name)
    if not isinstance(owner, FailoverSettings):
        return instance
    resolved = reference.model_copy(update={"replicas": owner.sentinel.replicas})
    return instance.model_copy(update={"sentinel": instance.sentinel.model_copy(update={"reference": resolved})})


def _differs(reference: SentinelReference, replicas: int) -> bool:
    return "replicas" in reference.model_fields_set and reference.replicas != replicas
