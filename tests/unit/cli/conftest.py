"""Fixtures shared with the tests of the Kubernetes client."""

from tests.unit.kube.conftest import api, fake

__all__ = ["api", "fake"]
