"""Fixtures shared with the tests of the providers and of the Kubernetes client."""

from tests.unit.kube.conftest import api
from tests.unit.providers.conftest import deletes_have_a_urn, fake

__all__ = ["api", "deletes_have_a_urn", "fake"]
