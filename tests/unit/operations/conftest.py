"""Fixtures shared with the tests of the providers and of the Kubernetes client."""

from tests.unit.kube.conftest import api
from tests.unit.providers.conftest import fake, one_run, separate_runs

__all__ = ["api", "fake", "one_run", "separate_runs"]
