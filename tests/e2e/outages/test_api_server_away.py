"""An API server crash during a scale-in. The next update still drains and removes the shard."""

from collections.abc import Callable

import pytest

from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.outages.test_api_server import VERSION, scale_without_it


@pytest.mark.timeout(600)
def test_a_scale_in_goes_on_after_the_api_server_was_killed(
    sandbox: Sandbox, form: Callable[..., Stack], kube: Kube
) -> None:
    scale_without_it(sandbox, form(shards=4, version=VERSION), kube, shards=3)
