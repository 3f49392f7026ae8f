"""Fixtures shared with the tests of the Kubernetes client and of the Job runner."""

from tests.unit.kube.conftest import api, fake
from tests.unit.operations.backup.conftest import jobs

__all__ = ["api", "fake", "jobs"]
