"""An API server crash during a scale-in. The next update still drains and removes the shard."""

from collections.abc import Callable

import pytest

from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.outages.test_api_crash_in_scale_out import VERSION, scale_during_api_crash


@pytest.mark.timeout(600)
def test_scale_in_resumes_after_api_server_crash(
    sandbox: Sandbox, deploy_cluster: Callable[..., Stack], kube: Kube
) -> None:
    scale_during_api_crash(sandbox, deploy_cluster(shards=4, version=VERSION), kube, shards=3)
