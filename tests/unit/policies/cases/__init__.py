"""Test cases for each rule: BAD cases with the expected violations, and GOOD cases that must pass."""

from policies.rules import RULES
from tests.unit.policies.cases import (
    access,
    data,
    images,
    metadata,
    passwords,
    pod_security,
    redundancy,
    resources,
)
from tests.unit.policies.cases.case import Case, Cases

_MODULES = (images, resources, redundancy, access, passwords, pod_security, data, metadata)


def _in_order(parts: list[Cases]) -> Cases:
    known = {rule: cases for part in parts for rule, cases in part.items()}
    order = [rule.name for rule in RULES if rule.name in known]
    return {rule: known[rule] for rule in (*order, *(known.keys() - set(order)))}


BAD = _in_order([module.BAD for module in _MODULES])
GOOD = _in_order([module.GOOD for module in _MODULES])

__all__ = ["BAD", "GOOD", "Case"]
