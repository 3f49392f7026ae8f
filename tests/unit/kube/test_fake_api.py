"""The fake API server, which must not accept what a real one rejects."""

import pytest

from tests.unit.kube.api_contract import SCENARIOS, check_scenario
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.kube.api.client import Api


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_fake_server_keeps_the_contract(api: Api, fake: FakeApi, scenario: str) -> None:
    fake.put("/api/v1/namespaces/valkey", {})
    # The fake has no disruption controller.
    fake.budget = lambda _pod: next((path for path in fake.objects if "/poddisruptionbudgets/" in path), "")
    check_scenario(api, "valkey", scenario)
