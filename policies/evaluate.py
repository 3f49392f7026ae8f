"""Evaluation of a rule against the resources that are in its scope and not exempt."""

from __future__ import annotations

from collections.abc import Sequence

from .model import Context, Params, Resource, Rule, Violation
from .scope import applies_to_all, is_valkey, serves_valkey


def evaluate(rule: Rule, resource: Resource, params: Params, context: Context) -> list[Violation]:
    """Run the rule's per-resource check and return the violations."""
    if rule.check is None or not _in_scope(resource, params):
        return []
    return list(rule.check(resource, params, context))


def evaluate_stack(rule: Rule, resources: Sequence[Resource], params: Params, context: Context) -> list[Violation]:
    """Run the rule's stack check, and its per-resource check on related objects, and return the violations.

    The stack check receives all resources, because a resource in scope can depend on one that is not. The violations
    are filtered by scope and exemptions afterwards.
    """
    # The engine lists resources in registration order, which varies between runs.
    resources = sorted(resources, key=lambda resource: resource.urn)
    found = list(rule.stack_check(resources, params, context)) if rule.stack_check is not None else []
    if rule.check is not None and rule.includes_related and not applies_to_all(params):
        related = [resource for resource in resources if not is_valkey(resource) and serves_valkey(resource, resources)]
        found += [violation for resource in related for violation in rule.check(resource, params, context)]
    current_urns = {resource.urn for resource in resources}
    return [
        violation
        for violation in found
        if _in_scope(violation.resource, params)
        or _in_scope_through_workload(
            violation.resource,
            params,
            # A deleted resource is related to the workloads of the previous state.
            resources if violation.resource.urn in current_urns else list(context.previous_state().values()),
        )
    ]


def _in_scope(resource: Resource, params: Params) -> bool:
    return not _is_exempt(resource, params) and (applies_to_all(params) or is_valkey(resource))


def _in_scope_through_workload(resource: Resource, params: Params, resources: Sequence[Resource]) -> bool:
    return not _is_exempt(resource, params) and serves_valkey(resource, resources)


def _is_exempt(resource: Resource, params: Params) -> bool:
    return resource.matches_name(params["exempt"])
