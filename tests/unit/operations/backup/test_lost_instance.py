"""What an instance without any data may start with, given the backups in its destination."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.support.consent import printed_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations.backup.fake_jobs import INSTANCE, NAMESPACE, FakeJobs, cron_job
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.operations.check.first_contents import check_first_contents
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, BootstrapSpec, PreviousBootstrap

NAME = "20260101-000000-abcd"
BACKUP = {"name": NAME, "namespace": NAMESPACE, "instance": INSTANCE, "owner": "old", "keys": 5, "sizeBytes": 500}
LISTING = {"backups": [BACKUP], "unreadable": []}
CACHE = AssignmentInputs(namespace=NAMESPACE, instance=INSTANCE, owner="new", replicas=1, persistent=False)
BACKED_UP = replace(CACHE, backup_location="s3://bucket/own")
SEED = BootstrapSpec(origin="the latest backup in s3://bucket/other", backup="latest")
_LINE = BACKED_UP.consent_to(Loss.IGNORED_BACKUPS, f"start empty instead of {NAME}").line
CONSENTING = replace(BACKED_UP, consent=printed_code(_LINE))


@pytest.fixture(autouse=True)
def _destination(fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake)
    jobs.play(lambda: jobs.succeed(**LISTING))


@pytest.mark.parametrize(
    ("desired", "is_lost", "fact"),
    [
        (BACKED_UP, False, NAME),
        (replace(BACKED_UP, bootstrap=SEED, previous_bootstrap=PreviousBootstrap(requested=SEED.origin)), True, NAME),
        (replace(CACHE, persistent=True), True, "gone"),
        (replace(CACHE, previous_bootstrap=PreviousBootstrap(completed=SEED.origin)), True, "gone"),
    ],
    ids=["new stack", "outdated origin", "volumes", "removed bootstrap"],
)
def test_earlier_data_needs_a_decision(api: Api, desired: AssignmentInputs, fact: str, *, is_lost: bool) -> None:
    with pytest.raises(ChangeRefusedError, match=fact):
        check_first_contents(desired, api, Mock(Engine), is_lost=is_lost)


@pytest.mark.parametrize("desired", [CONSENTING, replace(BACKED_UP, bootstrap=SEED)])
def test_backups_are_still_named_after_a_decision(api: Api, desired: AssignmentInputs) -> None:
    engine = Mock(Engine)
    check_first_contents(desired, api, engine, is_lost=True)
    assert NAME in engine.warn.call_args.args[0]


@pytest.mark.parametrize("owner", ["old", BACKED_UP.owner], ids=["other stack", "same stack"])
def test_backups_of_another_instance_do_not_stop_a_new_one(
    api: Api, jobs: FakeJobs, monkeypatch: pytest.MonkeyPatch, owner: str
) -> None:
    monkeypatch.setitem(BACKUP, "owner", owner)
    monkeypatch.setitem(BACKUP, "namespace", "staging")
    engine = Mock(Engine)
    check_first_contents(BACKED_UP, api, engine, is_lost=False)
    assert jobs.created == 1
    assert f"{NAME} of staging/{INSTANCE}" in engine.warn.call_args.args[0]


def test_backups_under_another_name_cause_no_warning(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(BACKUP, "instance", "neighbor")
    engine = Mock(Engine)
    check_first_contents(BACKED_UP, api, engine, is_lost=False)
    engine.warn.assert_not_called()


def test_incomplete_backup_shows_that_the_instance_had_data(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(LISTING, "backups", [])
    monkeypatch.setitem(LISTING, "excluded", [BACKUP])
    with pytest.raises(ChangeRefusedError, match=NAME):
        check_first_contents(BACKED_UP, api, Mock(Engine), is_lost=False)


@pytest.mark.parametrize("bootstrap", [None, replace(SEED, backup=NAME)], ids=["empty", "older backup"])
def test_unreadable_backup_may_be_the_instances_own(
    api: Api, monkeypatch: pytest.MonkeyPatch, bootstrap: BootstrapSpec | None
) -> None:
    monkeypatch.setitem(LISTING, "backups", [BACKUP] if bootstrap else [])
    monkeypatch.setitem(LISTING, "unreadable", ["20270101-000000-abcd"])
    desired = replace(BACKED_UP, bootstrap=bootstrap, previous_bootstrap=PreviousBootstrap(requested=SEED.origin))
    with pytest.raises(ChangeRefusedError, match="20270101-000000-abcd"):
        check_first_contents(desired, api, Mock(Engine), is_lost=False)


def test_latest_of_the_own_destination_needs_no_listing(api: Api, jobs: FakeJobs) -> None:
    desired = replace(BACKED_UP, bootstrap=replace(SEED, location=BACKED_UP.backup_location))
    check_first_contents(desired, api, Mock(Engine), is_lost=True)
    assert jobs.created == 0
