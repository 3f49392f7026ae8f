"""`valkeyctl backup`, and the last backup in `valkeyctl status`."""

import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from click.testing import CliRunner, Result

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import ensure_job_status
from tests.unit.operations.backup.fake_jobs import INSTANCE, JOBS, NAMESPACE, FakeJobs, cron_job
from valkeyctl.backup.report import timestamp
from valkeyctl.cli.main import app
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.history import parse_history
from valkeyctl.kube.records.status import (
    BackupEvent,
    InstanceStatus,
    LastBackup,
    read_status,
    write_empty_restart,
    write_held_backups,
    write_last_backup,
    write_last_verification,
    write_status,
)
from valkeyctl.operations.steps.pods.jobs import job_from, main_container

NAME, LOCATION = "20260101-000000-abcd", "s3://bucket/shop/carts"

Run = Callable[..., Result]


def hours_ago(hours: float) -> str:
    return timestamp(datetime.now(UTC) - timedelta(hours=hours))


def summary() -> dict[str, Any]:
    facts = {"version": "9.1.2", "architecture": "cluster", "shards": 3, "keys": 2000, "sizeBytes": 5_000_000}
    creator = {"series": "0a1b2c3d", "namespace": NAMESPACE, "instance": INSTANCE, "owner": "acme/shop/prod/carts"}
    return {"name": NAME, "startedAt": hours_ago(50), **facts, **creator}


@pytest.fixture
def run(fake: FakeApi, api: Api) -> Run:
    """Create an instance without Pods, and return a function that runs a command against it."""
    write_status(api, NAMESPACE, INSTANCE, "owner", InstanceStatus("Ready", formed=True))
    ensure_job_status(api, NAMESPACE, INSTANCE)
    return lambda *words: CliRunner().invoke(app, [*words, "-n", NAMESPACE, "--kubeconfig", fake.kubeconfig])


def test_create_runs_the_scheduled_command(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake)
    jobs.play(lambda: jobs.succeed(**summary(), location=LOCATION))
    result = run("backup", "create", INSTANCE)
    assert result.stdout == f"Created backup {NAME} in {LOCATION}: 2,000 keys, about 5 MB.\n"
    assert main_container(jobs.job)["args"] == ["create", "--keep", "7"]
    assert jobs.existing == []


def test_adoption_keeps_the_retention_of_the_schedule(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake)
    jobs.play(lambda: jobs.succeed(**summary(), location=LOCATION))
    assert run("backup", "create", INSTANCE, "--adopt", "$(SECRET)").exit_code == 2
    run("backup", "create", INSTANCE, "--adopt", "0a1b2c3d")
    assert main_container(jobs.job)["args"] == ["create", "--keep", "7", "--adopt=0a1b2c3d"]


def test_life_of_a_backup_is_passed_to_the_job_and_printed(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake)
    jobs.play(lambda: jobs.succeed(**summary(), location=LOCATION, keepUntil="2026-04-01T00:00:00.000Z"))
    assert {run("backup", "create", INSTANCE, "--keep-for", life).exit_code for life in ("0d", "3651d", "5")} == {2}
    assert "kept until 2026-04-01 00:00 UTC" in run("backup", "create", INSTANCE, "--keep-for", "90d").stdout
    assert main_container(jobs.job)["args"] == ["create", "--keep", "7", f"--life={90 * 86400}"]


def test_delete_needs_a_name_and_a_confirmation(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake)
    assert run("backup", "delete", INSTANCE, "latest", "--yes").exit_code == 2
    assert (run("backup", "delete", INSTANCE, NAME).exit_code, jobs.created) == (1, 0)
    jobs.play(lambda: jobs.succeed(**summary()))
    assert f"Deleted backup {NAME}" in run("backup", "delete", INSTANCE, NAME, "--yes").stdout
    assert main_container(jobs.job)["args"] == ["delete", NAME]


def test_cause_of_a_failed_job_is_printed_once(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake)
    jobs.play(lambda: jobs.fail("it cannot be deleted", "it is the only backup"))
    assert run("backup", "delete", INSTANCE, NAME, "--yes").stderr.count("it is the only backup") == 1


def test_restore_of_keys_asks_first_and_is_recorded(
    run: Run, fake: FakeApi, jobs: FakeJobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    def history() -> list[tuple[str, str]]:
        data = fake.objects[f"/api/v1/namespaces/{NAMESPACE}/configmaps/{INSTANCE}-status"]["data"]
        return [(entry.author, entry.message) for entry in parse_history(data)]

    monkeypatch.setattr(Api, "username", lambda _: "on-call")
    cron_job(fake, f"{INSTANCE}-keys", "restore-keys")
    command = ("backup", "restore-keys", INSTANCE, "--match", "$(A)*")
    counts = {"matched": 1203, "restored": 1200, "overwritten": 0, "kept": 2, "expired": 1, "sizeBytes": 5000}
    result = {"backup": NAME, "creator": "shop/carts", **counts}
    assert (run(*command).exit_code, run(*command[:-1], "", "--yes").exit_code, jobs.created) == (1, 2, 0)

    jobs.play(lambda: jobs.succeed(**result, dryRun=True))
    assert "1,200  missing, would be restored" in run(*command, "--dry-run").stdout
    assert main_container(jobs.job)["args"] == ["restore-keys", "latest", f"--match-hex={b'$(A)*'.hex()}", "--dry-run"]
    assert history() == []

    jobs.play(lambda: jobs.succeed(**result, dryRun=False), lambda: jobs.fail("it stopped"))
    assert json.loads(run(*command, "--yes", "--json").stdout)["restored"] == 1200
    question = run(*command, "--overwrite", "--allow-data-loss", "--yes").stderr
    assert ("OVERWRITTEN" in question, "EVICTED" in question) == (True, True)
    assert main_container(jobs.job)["args"][3:] == ["--overwrite", "--allow-eviction"]
    (author, began), (_, done), (_, failed) = history()
    assert (author, "began" in began, "1,200 restored" in done, "overwrite" in failed) == ("on-call", True, True, True)


def test_interrupted_restore_of_keys_stops_its_job_and_is_in_the_history(
    run: Run, fake: FakeApi, jobs: FakeJobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C is how a user stops an `--overwrite` with the wrong pattern. A kill leaves no time to write an entry."""
    recorded_by_then = list[str]()

    def interrupt(*_: object, **__: object) -> None:
        data = fake.objects[f"/api/v1/namespaces/{NAMESPACE}/configmaps/{INSTANCE}-status"]["data"]
        recorded_by_then.extend(entry.kind for entry in parse_history(data))
        raise KeyboardInterrupt

    monkeypatch.setattr("valkeyctl.operations.steps.backup.runner._Run.follow", interrupt)
    cron_job(fake, f"{INSTANCE}-keys", "restore-keys")
    result = run("backup", "restore-keys", INSTANCE, "--match", "*", "--overwrite", "--yes")
    assert (jobs.created, jobs.existing, recorded_by_then) == (1, [], ["Restore"])
    assert (result.exit_code, "continues" in result.stderr) == (1, False)


def test_status_names_the_backup_before_an_empty_restart(run: Run, fake: FakeApi, api: Api) -> None:
    cron_job(fake)
    write_last_backup(api, NAMESPACE, INSTANCE, LastBackup(NAME, hours_ago(2)))
    write_empty_restart(api, NAMESPACE, INSTANCE, BackupEvent(NAME, hours_ago(1)))
    assert f"Backup {NAME} is the last" in run("status").stdout
    write_last_backup(api, NAMESPACE, INSTANCE, LastBackup("next", hours_ago(0)))
    assert "DATA LOSS" not in run("status").stdout


@pytest.mark.parametrize(("hours", "is_shown"), [(23, True), (25, False)])
def test_empty_restart_without_a_backup_is_shown_for_a_day(run: Run, api: Api, hours: int, *, is_shown: bool) -> None:
    write_empty_restart(api, NAMESPACE, INSTANCE, BackupEvent("", hours_ago(hours)))
    assert ("DATA LOSS" in run("status").stdout) is is_shown


def test_list_prints_a_table_or_only_json(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake)
    listed = {"location": LOCATION, "backups": [summary() | {"held": True, "shrunkFrom": ["other"]}]}
    jobs.play(*[lambda: jobs.succeed(**listed)] * 2, lambda: jobs.succeed(location=LOCATION, backups=[]))
    row = run("backup", "list", INSTANCE).stdout.splitlines()[-1]
    assert row.split() == [NAME, "2d2h", "cluster", "9.1.2", "3", "2,000", "5.0", "MB", "SHRUNK,HELD"]
    assert main_container(jobs.job)["args"] == ["list"]
    assert json.loads(run("backup", "list", INSTANCE, "--json").stdout) == listed
    assert run("backup", "list", INSTANCE).stdout == f"No backups in {LOCATION}.\n"


@pytest.mark.parametrize(("arguments", "selected"), [((), "latest"), ((NAME,), NAME)])
def test_verify_uses_the_template_with_the_scratch_server(
    run: Run, fake: FakeApi, jobs: FakeJobs, arguments: tuple[str, ...], selected: str
) -> None:
    cron_job(fake, f"{INSTANCE}-verify", "verify")
    jobs.play(
        lambda: jobs.succeed(
            backup=NAME,
            creator="valkey/sessions",
            keys=2000,
            shards=[{"file": "shard-0.rdb", "keys": 2000, "expired": 1}],
        )
    )
    assert f"{NAME} is intact: loaded 2,000 keys from 1 file" in run("backup", "verify", INSTANCE, *arguments).stdout
    assert main_container(jobs.job)["args"] == ["verify", selected]


def test_failed_job_exits_with_its_cause_and_fix(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    cron_job(fake, f"{INSTANCE}-verify", "verify")
    jobs.play(lambda: jobs.fail("shard-0.rdb is damaged", "wrong SHA-256", "Use another backup."))
    result = run("backup", "verify", INSTANCE, "--json")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "cause: shard-0.rdb is damaged: wrong SHA-256\n  fix:   Use another backup." in result.stderr


def test_mistakes_start_no_job(run: Run, api: Api, jobs: FakeJobs) -> None:
    assert "`backup.destination`" in run("backup", "list", INSTANCE).stderr
    assert "`backup.destination`" in run("backup", "restore-keys", INSTANCE, "--match", "*").stderr
    assert run("backup", "verify", INSTANCE, "$(SECRET)").exit_code == 2
    write_status(
        api, NAMESPACE, INSTANCE, "owner", InstanceStatus("Paused", desired=DesiredState(replicas=1, paused=True))
    )
    assert "cannot back up a paused instance" in run("backup", "create", INSTANCE).stderr
    assert "is paused" in run("backup", "restore-keys", INSTANCE, "--match", "*", "--yes").stderr
    assert jobs.created == 0


def backup_status(run: Run) -> dict[str, Any] | None:
    return json.loads(run("status", "--json").stdout)[0]["backup"]


def test_status_shows_the_age_of_the_last_backup(run: Run, fake: FakeApi, api: Api) -> None:
    assert backup_status(run) is None
    cron_job(fake)
    assert "last backup: none" in run("status").stdout
    write_last_backup(api, NAMESPACE, INSTANCE, LastBackup(NAME, hours_ago(3.2), 2000, 5_000_000))
    # Neither `pulumi up` nor an agent overwrites the record.
    write_status(api, NAMESPACE, INSTANCE, "owner", InstanceStatus("Ready", formed=True))
    assert f"last backup: 3h12m ago, {NAME} (2,000 keys, about 5 MB)" in run("status").stdout
    assert (backup_status(run) or {})["ageSeconds"] == pytest.approx(3.2 * 3600, abs=60)


def test_status_gives_no_age_for_a_standby_that_never_caught_up(run: Run, fake: FakeApi, api: Api) -> None:
    cron_job(fake)
    write_last_backup(api, NAMESPACE, INSTANCE, LastBackup(NAME, "1970-01-01T00:00:00Z", 2000, 5_000_000))
    assert f"last backup: of unknown age, {NAME} (2,000 keys" in run("status").stdout
    assert {"name": NAME, "time": "", "ageSeconds": None}.items() <= (backup_status(run) or {}).items()


def test_status_shows_a_drop_and_the_last_verification(run: Run, fake: FakeApi, api: Api) -> None:
    cron_job(fake)
    write_last_backup(api, NAMESPACE, INSTANCE, LastBackup("small", hours_ago(1), shrunk_from=(NAME,)))
    write_held_backups(api, NAMESPACE, INSTANCE, [NAME])
    write_last_verification(api, NAMESPACE, INSTANCE, BackupEvent(NAME, hours_ago(50)))
    output = run("status").stdout
    assert all(fact in output for fact in ("SHRUNK", f"backup release {INSTANCE} {NAME}", "verified: 2d2h ago"))


@pytest.mark.parametrize(
    ("job_age_h", "args", "is_shown"), [(1, None, True), (5, None, False), (1, ["list"], False)], ids=str
)
def test_status_shows_a_backup_that_failed_after_the_last_good_one(
    run: Run, fake: FakeApi, api: Api, jobs: FakeJobs, *, job_age_h: int, args: list[str] | None, is_shown: bool
) -> None:
    write_last_backup(api, NAMESPACE, INSTANCE, LastBackup(NAME, hours_ago(3)))
    jobs.job = fake.put(f"{JOBS}/nightly", job_from(cron_job(fake), "nightly", args))
    jobs.job["metadata"]["creationTimestamp"] = hours_ago(job_age_h)
    jobs.fail("cannot write", "AccessDenied", "Check the credentials.")
    line = "backup Job nightly failed: cannot write: AccessDenied. Check the credentials."
    assert (line in run("status").stdout) == is_shown


def test_status_shows_a_scheduled_backup_that_cannot_start(run: Run, fake: FakeApi, jobs: FakeJobs) -> None:
    job = fake.put(f"{JOBS}/nightly", job_from(cron_job(fake), "nightly"))
    job["metadata"]["creationTimestamp"] = hours_ago(0.1)
    jobs.event(job, "FailedCreate", "exceeded quota: q")
    assert (backup_status(run) or {})["problem"] == "backup Job nightly cannot start: exceeded quota: q"


@pytest.mark.parametrize("time", ["yesterday", "2026-01-01T00:00:00"])
def test_invalid_record_counts_as_no_backup(run: Run, api: Api, time: str) -> None:
    record = json.dumps({"name": NAME, "time": time})
    api.merge(f"/api/v1/namespaces/{NAMESPACE}/configmaps/{INSTANCE}-status", {"data": {"lastBackup": record}})
    status = read_status(api, NAMESPACE, INSTANCE)
    assert status is not None
    assert status.last_backup is None
