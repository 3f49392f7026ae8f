"""Fixtures shared with the unit tests: an in-process Kubernetes API server, and a client for it."""

from tests.unit.kube.conftest import api
from tests.unit.providers.conftest import fake, one_run, separate_runs

__all__ = ["api", "fake", "one_run", "separate_runs"]
