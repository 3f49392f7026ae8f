"""RBAC rules, Role and RoleBinding of the agent's ServiceAccount."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

import pulumi

from valkeyctl.kube.labels import (
    declared_name,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    status_name,
    workload_name,
)

from ..names import Names

if TYPE_CHECKING:
    from pulumi_kubernetes.rbac.v1 import PolicyRuleArgsDict, RoleRefArgsDict, SubjectArgsDict

# ----------------------------------------------------------------------------------------------------------------------
# What an agent's account may do: named objects of its own instance alone, and nothing else in the namespace.
#
# Pure data, from which the program writes the Role; a test compares it with what the agent really asks for.

Rule = Mapping[str, Sequence[str]]


def rules(instance: str, *, shards: int, replicas: int, config_map: str, secret: str) -> tuple[Rule, ...]:
    """The rules of the Role, with the keys of Kubernetes' PolicyRule, in an order that never changes.

    `config_map` is the ConfigMap with the server's settings, `secret` the Secret that holds the password. Where it
    says `watch`, a watch with a field selector for that very name is meant, which Kubernetes grants by name as well.
    So it is with `create`: a name is known where an object is made by PUT or server-side apply (ADR 0004). Only Events,
    which have no such name, are created otherwise; nothing is listed and nothing deleted.
    """
    workloads = [workload_name(instance, shard) for shard in range(shards)]
    pods = [f"{workload}-{ordinal}" for workload in workloads for ordinal in range(replicas + 1)]
    return (
        _rule("", "configmaps", "get watch", declared_name(instance), config_map),
        _rule("", "configmaps", "get patch", status_name(instance)),
        _rule("", "secrets", "get watch", secret),
        _rule("", "pods", "get patch", *pods),
        _rule("apps", "statefulsets", "get", *workloads),
        _rule("coordination.k8s.io", "leases", "get create patch update", instance),
        _rule("", "events", "create"),
    )


def dataset_rules(instance: str, *, replicas: int, config_map: str, secret: str) -> tuple[Rule, ...]:
    """The rules for the agents of a dataset: those of its Pods, and to lead clients to them (see `rules`).

    The Lease by which they fail over is theirs also where they don't (any more): the Role changes before the Pods do,
    and an agent that loses its Lease all at once stops the writes of a primary that nobody is to follow.
    """
    slices = (primary_service_name(instance), replicas_service_name(instance))
    return (
        *rules(instance, shards=1, replicas=replicas, config_map=config_map, secret=secret),
        _rule("discovery.k8s.io", "endpointslices", "get create patch update", *slices),
        _rule("coordination.k8s.io", "leases", "get create watch update", primary_lease_name(instance)),
    )


def _rule(group: str, resource: str, verbs: str, *names: str) -> Rule:
    rule: dict[str, Sequence[str]] = {"apiGroups": [group], "resources": [resource], "verbs": verbs.split()}
    return {**rule, "resourceNames": list(names)} if names else rule


# ----------------------------------------------------------------------------------------------------------------------
# The agents' account and what it may do.

RBAC = "rbac.authorization.k8s.io"


def policy_rules(rules: Iterable[Rule]) -> list[PolicyRuleArgsDict]:
    """The rules of the Role, in the words of Pulumi's SDK."""
    written: list[PolicyRuleArgsDict] = []
    for rule in rules:
        one: PolicyRuleArgsDict = {
            "api_groups": _texts(rule["apiGroups"]),
            "resources": _texts(rule["resources"]),
            "verbs": _texts(rule["verbs"]),
        }
        if names := rule.get("resourceNames"):
            # An empty list would mean every object there is.
            one["resource_names"] = _texts(names)
        written.append(one)
    return written


def role_ref(names: Names) -> RoleRefArgsDict:
    """What the binding grants. Kubernetes lets nobody change it: it follows from the instance's name alone."""
    return {"api_group": RBAC, "kind": "Role", "name": names.agent}


def subjects(names: Names, namespace: pulumi.Input[str]) -> list[SubjectArgsDict]:
    """Whom it is granted to: the instance's agents."""
    return [{"kind": "ServiceAccount", "name": names.agent, "namespace": namespace}]


def _texts(values: Sequence[str]) -> list[pulumi.Input[str]]:
    return list(values)
