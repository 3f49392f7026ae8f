"""Progress output: start, heartbeat and end of a step."""

import io
import time

import pytest

from local import progress
from local.progress import Progress


def test_failed_step_is_logged_and_reraises() -> None:
    stream = io.StringIO()
    with pytest.raises(RuntimeError, match="no"), Progress(stream).step("Building etcd"):
        raise RuntimeError("no")
    assert "Building etcd: failed after 0." in stream.getvalue()


def test_long_step_logs_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "HEARTBEAT_S", 0.05)
    stream = io.StringIO()
    deadline = time.monotonic() + 10
    with Progress(stream).step("Building etcd"):
        while stream.getvalue().count("so far") < 2:
            assert time.monotonic() < deadline
            time.sleep(0.01)
