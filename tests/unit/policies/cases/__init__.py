"""Test cases for each rule: BAD cases with the expected violations, and GOOD cases that must pass."""

from tests.unit.policies.cases import access, data, images, passwords, patches, pod_security, redundancy, resources
from tests.unit.policies.cases.case import Case

_MODULES = (images, resources, redundancy, access, passwords, patches, pod_security, data)
BAD = {rule: cases for module in _MODULES for rule, cases in module.BAD.items()}
GOOD = {rule: cases for module in _MODULES for rule, cases in module.GOOD.items()}

__all__ = ["BAD", "GOOD", "Case"]
