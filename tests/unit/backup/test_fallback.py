"""The fallback from snapshots that end early to a key-by-key copy."""

from functools import partial
from unittest.mock import MagicMock, Mock

import pytest

from valkeyctl.backup import create
from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.snapshot import SnapshotEndedError
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.wait import Poll


def test_slowly_failing_snapshots_leave_time_for_one_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot = Mock(side_effect=[SnapshotEndedError("ended early")] * 5)
    copy = Mock(side_effect=UnavailableError("closed"))

    def now() -> float:
        return snapshot.call_count * 2 * create.WAIT_S

    monkeypatch.setattr(create, "time", Mock(monotonic=now))
    monkeypatch.setattr(create, "Poll", partial(Poll, clock=Mock(now=now)))
    monkeypatch.setattr(create, "plan_shards", Mock(return_value=[Mock(number=0, replicas=())]))
    monkeypatch.setattr(create, "open_snapshot", snapshot)
    monkeypatch.setattr(create, "copy_keys", copy)
    with pytest.raises(ValkeyctlError, match="could not be backed up"):
        create.BackupRun(MagicMock(), MagicMock(), Mock(), Mock(), "replica").run()
    copy.assert_called_once()
