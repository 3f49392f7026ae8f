"""Fixtures shared with the unit tests: an in-process Kubernetes API server, and a client for it."""

from tests.unit.kube.conftest import api
from tests.unit.providers.conftest import deletes_have_a_urn, fake

__all__ = ["api", "deletes_have_a_urn", "fake"]
