"""The versions between which data can be copied, and the advice for a downgrade."""

import pytest

from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.versions import downgrade_remedy, require_readable


def written_by(server: str, volatile_hashes: int) -> Dataset:
    return Dataset(server=server, shards=1, databases={0: 5}, memory_bytes=1, volatile_hashes=volatile_hashes)


@pytest.mark.parametrize(
    ("server", "version"),
    [
        ("Valkey 9.1.5", "9.0.1"),
        ("Valkey 8.1.8", "8.0.6"),
        ("Valkey 7.2.9", "9.1.5"),
        ("Redis 7.2.4", "8.0.6"),
        ("Valkey 9.1.5", ""),
        ("", "8.1.8"),
    ],
)
def test_known_format_needs_no_setting(server: str, version: str) -> None:
    require_readable(written_by(server, 0), version, is_relaxed=False)


@pytest.mark.parametrize(
    ("server", "volatile_hashes", "version", "fact"),
    [
        ("Valkey 9.1.5", 0, "8.0.6", 'version: "8.1"'),
        ("Valkey 9.2.0", 1, "9.1.5", "rdb-version-check"),
        ("Redis 7.4.0", 0, "9.1.5", "rdb-version-check"),
        ("Redis 7.4.0", 1, "9.1.5", "HPERSIST"),
    ],
)
def test_newer_format_is_refused_with_its_fix(server: str, volatile_hashes: int, version: str, fact: str) -> None:
    with pytest.raises(PermanentError, match=fact):
        require_readable(written_by(server, volatile_hashes), version, is_relaxed=False)


def test_downgrade_names_the_setting_only_where_it_exists_and_is_needed() -> None:
    naming = [older for older in ((8, 0), (8, 1), (9, 0)) if "rdb-version-check" in downgrade_remedy("9.1.5", older)]
    assert naming == [(8, 1)]
