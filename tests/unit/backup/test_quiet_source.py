"""Whether a source that counts expiry as a change, as Valkey 9.2 does, has been written."""

import pytest

from valkeyctl.backup.follow.rules import counts_expiry_as_change, is_written


def info(changes, expired, sets=0, reads=0):
    return {
        "rdb_changes_since_last_save": str(changes),
        "expired_keys": str(expired),
        "cmdstat_set": f"calls={sets}",
        "cmdstat_get": f"calls={reads}",
    }


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        pytest.param(info(5, 5, reads=9), False, id="expiry and reads"),
        pytest.param(info(5, 5, sets=1, reads=1), True, id="a write beside a key that expired on a read"),
        pytest.param(info(6, 5), True, id="a change by a module"),
        pytest.param(info(0, 0, sets=1), False, id="a write that changed nothing"),
    ],
)
def test_expiry_is_no_write_and_hides_none(after, expected):
    assert is_written(info(0, 0), after, has_reports=True, write_commands=["set"]) is expected


def test_older_servers_need_no_list_of_commands():
    assert counts_expiry_as_change({"valkey_version": "9.2.0"})
    assert not counts_expiry_as_change({"valkey_version": "9.1.5"})
    assert not counts_expiry_as_change({"redis_version": "9.4.0"})
    assert is_written(info(0, 0), info(1, 5), has_reports=True)
