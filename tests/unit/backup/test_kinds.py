"""The life of the backups that are not scheduled, and the deletion of one backup."""

import io
import json
import time
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from tests.unit.backup.stored_backups import NOW, store, store_of, store_unscheduled
from valkeyctl.backup.deletion import plan_deletion
from valkeyctl.backup.job import Job
from valkeyctl.backup.manifest import Creator, list_backups, new_name, read_listing
from valkeyctl.backup.names import JOB_NAME_VARIABLE, SAFETY_SUFFIX, BackupKind
from valkeyctl.backup.report import PermanentError, Reporter
from valkeyctl.backup.retention import Retention
from valkeyctl.backup.storage import DirectoryStorage

UNSCHEDULED = [kind for kind in BackupKind if kind is not BackupKind.SCHEDULED]
RULES = [Retention(count=3), Retention(daily=2, weekly=2), Retention(count=5, max_age_days=2)]
CREATOR = Creator("valkey", "sessions")


@pytest.fixture
def storage(tmp_path: Path) -> DirectoryStorage:
    return DirectoryStorage(tmp_path)


@pytest.mark.parametrize("retention", RULES)
def test_other_backups_never_expire_a_scheduled_one(storage: DirectoryStorage, retention: Retention) -> None:
    scheduled = [store(storage, days) for days in range(10, 0, -1)]
    for number, kind in enumerate([*UNSCHEDULED] * 3):
        newest = store_unscheduled(storage, 0.9 - number / 20, kind)
        assert retention.expired(list_backups(storage), newest) == []
    newest = store(storage, 0)
    assert retention.expired(list_backups(storage), newest) == retention.expired(scheduled, newest) != []


@pytest.mark.parametrize("kind", UNSCHEDULED)
def test_backup_is_kept_for_its_own_life(storage: DirectoryStorage, kind: BackupKind) -> None:
    store_unscheduled(storage, 80, kind, life_days=90)
    outlived = store_unscheduled(storage, 31, kind)
    store_unscheduled(storage, 29, kind)
    newest = store(storage, 0)
    assert Retention(count=1, max_age_days=7).expired(list_backups(storage), newest) == [outlived]
    assert Retention().expired(list_backups(storage), newest) == []


def test_instance_without_a_schedule_keeps_its_newest_backups_beyond_their_life(storage: DirectoryStorage) -> None:
    oldest, _ = (store_unscheduled(storage, days, BackupKind.ON_DEMAND) for days in (300, 200))
    store_unscheduled(storage, 10, BackupKind.BEFORE_RESTORE)
    newest = store_unscheduled(storage, 0, BackupKind.ON_DEMAND)
    assert Retention(count=2).expired(list_backups(storage), newest) == [oldest]


def test_copy_under_another_name_outlasts_the_life_in_its_manifest(storage: DirectoryStorage) -> None:
    copy = replace(store_unscheduled(storage, 90, BackupKind.ON_DEMAND), name="before-the-migration")
    assert Retention(count=1).expired([copy], store(storage, 0)) == []


def test_no_backup_of_an_earlier_release_expires_sooner(storage: DirectoryStorage) -> None:
    safety = store(storage, 400, name=new_name(NOW - timedelta(days=400)) + SAFETY_SUFFIX)
    stored = [safety, *(store(storage, days) for days in (300, 200, 100))]
    for backup in stored:
        path = Path(storage.location, backup.name, "manifest.json")
        document = json.loads(path.read_text())
        path.write_text(json.dumps({key: document[key] for key in document.keys() - {"kind", "keep_until"}}))
    store_unscheduled(storage, 1, BackupKind.BEFORE_UPGRADE)
    newest = store(storage, 0)
    assert Retention(count=3).expired(list_backups(storage), newest) == [stored[1]]


def test_default_life_respects_the_maximum_age() -> None:
    assert [Retention(max_age_days=days).default_life().days for days in (None, 7, 400)] == [30, 7, 30]


@pytest.mark.parametrize(
    ("name", "is_by_hand"),
    [
        ("sessions-backup-{minutes}", False),
        ("my-backup", True),
        ("sessions-backup-123456", True),
        ("sessions-backup-20261130", True),
        ("sessions-backup-2611300300", True),
    ],
)
def test_only_a_job_of_the_controller_is_scheduled(name: str, *, is_by_hand: bool) -> None:
    variables = {JOB_NAME_VARIABLE: name.format(minutes=int(time.time() / 60))}
    assert Job(variables, Reporter(io.StringIO())).is_started_by_hand is is_by_hand


def test_any_own_backup_can_be_deleted_while_another_remains(storage: DirectoryStorage) -> None:
    older, safety = store(storage, 2), store_unscheduled(storage, 1, BackupKind.BEFORE_RESTORE)
    with pytest.raises(PermanentError, match="only backup"):
        plan_deletion(read_listing(storage), CREATOR, older.name)
    newer = store(storage, 0)
    assert plan_deletion(read_listing(storage), CREATOR, newer.name) == (newer, [older])
    assert plan_deletion(read_listing(storage), CREATOR, safety.name) == (safety, [older, newer])


def test_held_foreign_unreadable_and_unknown_backups_are_not_deleted(storage: DirectoryStorage) -> None:
    foreign, unreadable = store_of(storage, 4, "staging"), store(storage, 3)
    Path(storage.location, unreadable.name, "manifest.json").write_text("{")
    held, _ = store(storage, 2, keys=1000), store(storage, 1, keys=0)
    refusals = {foreign.name: "staging", unreadable.name: "unreadable", held.name: "is held", "other": "no backup"}
    for name, fact in refusals.items():
        with pytest.raises(PermanentError, match=fact):
            plan_deletion(read_listing(storage), CREATOR, name)
