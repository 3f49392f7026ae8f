"""An upgrade of this project that leaves no Pod with the old code, with a real server and a fake API server."""

from datetime import UTC, datetime
from typing import Any

import pytest

from tests.integration.providers.replication_env import DECLARED, group_env
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS
from valkeyctl.kube.records.desired_state import published_release
from valkeyctl.operations import release
from valkeyctl.operations.output.progress import UpdateFailedError
from valkeyctl.operations.rollout import canary
from valkeyctl.version import VERSION


@pytest.mark.core
def test_release_is_recorded_only_after_a_pod_has_stayed_ready(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    with group_env(fake, monkeypatch, 0) as env:
        env.create()
        monkeypatch.setattr(release, "VERSION", "99.0.0")
        status = fake.objects[f"{PODS}/sessions-s0-0"]["status"]
        (server,), ready = status["containerStatuses"], status["conditions"][-1]

        def restart(*_request: Any) -> None:
            server["restartCount"] += 1
            server["state"]["running"]["startedAt"] = ready["lastTransitionTime"] = datetime.now(UTC).isoformat()

        with monkeypatch.context() as broken:
            broken.setattr(fake, "fault", restart)
            with pytest.raises(UpdateFailedError, match="server restarted"):
                env.update()
        assert published_release(fake.objects[DECLARED]) == VERSION

        monkeypatch.setattr(canary, "_MARGIN_S", 1)
        assert env.update()["release"] == "99.0.0"
