"""Fixtures shared with the unit tests: an in-process Kubernetes API server, and a client for it."""

from tests.unit.kube.conftest import api
from tests.unit.lifecycle.conftest import fake

__all__ = ["api", "fake"]
