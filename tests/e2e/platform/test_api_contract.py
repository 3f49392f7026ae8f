"""The real API server's responses to the requests with which the unit tests check the fake one."""

import pytest

from tests.e2e.platform.platform import Namespace
from tests.unit.kube.api_contract import SCENARIOS, check_scenario
from valkeyctl.kube.api.client import connect


def test_real_server_keeps_the_contract(namespace: Namespace, subtests: pytest.Subtests) -> None:
    api = connect(namespace.kube.kubeconfig, None)
    for scenario in SCENARIOS:
        with subtests.test(scenario):
            check_scenario(api, namespace.name, scenario)
