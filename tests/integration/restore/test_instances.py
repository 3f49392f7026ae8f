"""`restore` into an instance that is full, loses keys or fails over, and after a kill."""

import multiprocessing
import os
import signal
from functools import partial

import pytest

from tests.dataplane.servers import NEWEST, PORT
from tests.integration.restore.conftest import DuringCopy
from tests.integration.restore.harness import (
    FILLED,
    LIBRARY,
    JobPod,
    ScratchServer,
    Servers,
    execute,
    info,
    running,
    source,
    store_backup,
)
from tests.support.timeouts import TIMEOUT_S
from valkeyctl.backup.report import EXIT_FAILED, EXIT_PERMANENT, RecordType
from valkeyctl.dataplane.auth import acl


@pytest.mark.core
def test_killed_restore_is_resumed(
    pod: JobPod, scratch: ScratchServer, origin: Servers, target: Servers, during_copy: DuringCopy
) -> None:
    store_backup(origin, pod.storage)
    restore = partial(pod.run, "restore", "--backup", "latest", into=target, scratch=scratch)
    test_process = os.getpid()
    during_copy(lambda: os.getpid() == test_process or os.kill(os.getpid(), signal.SIGKILL))
    job = multiprocessing.get_context("fork").Process(target=restore)
    job.start()
    job.join(TIMEOUT_S)
    assert job.exitcode == -signal.SIGKILL
    assert 0 < len(target.contents()) < FILLED
    assert restore().result["copiedKeys"] == FILLED
    assert target.contents() == origin.contents()


def test_foreign_keys_are_reported_and_deleted_by_the_next_run(
    pod: JobPod, origin: Servers, target: Servers, during_copy: DuringCopy
) -> None:
    library = LIBRARY.replace("greetings", "x").replace("hello", "y")
    during_copy(lambda: target.on_all(("SET", "of a client", 1), ("FUNCTION", "LOAD", library)))
    error = pod.run("restore", *source(origin), into=target).error
    assert "1 key that the origin does not have" in error.what
    assert target.on_all(("GET", "of a client")) == [b"1"]
    assert pod.run("restore", *source(origin), into=target).code == 0
    assert info(target.first)["number_of_libraries"] == "1"
    assert target.contents() == origin.contents()


@pytest.mark.parametrize(("is_planned", "cause"), [(False, "attempt 1 failed"), (True, "READONLY")])
def test_copy_starts_over_after_a_failover_that_loses_keys_or_a_switchover(
    pod: JobPod, origin: Servers, during_copy: DuringCopy, *, is_planned: bool, cause: str
) -> None:
    with running(NEWEST, replicas=1) as group:
        (replica,) = group.replicas
        promote, demote = ("REPLICAOF", "NO", "ONE"), ("REPLICAOF", replica.address, PORT)
        if is_planned:
            during_copy(lambda: (execute(replica, promote), execute(group.first, demote)))
        else:
            during_copy(lambda: (group.first.kill(), execute(replica, promote, ("FLUSHALL",))))
        outcome = pod.run("restore", *source(origin), into=group)
        assert outcome.result["copiedKeys"] == FILLED
        assert cause in outcome.log
        assert Servers([replica]).contents() == origin.contents()


def test_nothing_is_written_while_two_members_are_primaries(pod: JobPod, origin: Servers, target: Servers) -> None:
    with running(NEWEST) as stale:
        outcome = pod.run("restore", *source(origin), into=Servers([stale.first, target.first]))
        assert (outcome.code, outcome.error.cause) == (EXIT_FAILED, "the primaries are: target-0, target-1")
        assert stale.contents() == target.contents() == {}


def populate(servers: Servers, megabytes: int) -> None:
    servers.on_all(("DEBUG", "POPULATE", megabytes * 1000, "key", 800))


def test_data_that_cannot_fit_is_refused_before_the_first_write(pod: JobPod, target: Servers) -> None:
    with running(NEWEST, maxmemory="4mb") as small:
        populate(target, 20)
        assert "does not fit" in pod.run("restore", *source(target), into=small).error.what
        assert small.contents() == {}


def test_instance_that_fills_up_is_reported(pod: JobPod, target: Servers) -> None:
    with running(NEWEST, maxmemory="8mb") as small:
        populate(target, 10)
        outcome = pod.run("restore", *source(target), into=small)
        assert (outcome.code, outcome.error.what) == (EXIT_PERMANENT, "target-0 is full")
        assert [record.type for record in outcome.records if "may not fit" in record.message] == [RecordType.WARNING]


def test_value_above_the_protocol_limit_names_the_directive(pod: JobPod, origin: Servers) -> None:
    origin.write(("SET", "large", os.urandom(20 << 20)))
    with running(NEWEST, **{"proto-max-bulk-len": "1mb"}) as limited:
        error = pod.run("restore", *source(origin), into=limited).error
    assert "invalid bulk length" in error.cause
    assert "proto-max-bulk-len" in error.remedy


def test_restore_user_cannot_read_or_administer(target: Servers) -> None:
    for command in ("GET k", "DUMP k", "SCAN 0", "SET k v GET", "CONFIG GET *", "SYNC", "FUNCTION DUMP", "HGETALL k"):
        assert execute(target.first, ("ACL", "DRYRUN", acl.RESTORE, *command.split())) != [b"OK"], command
    staged = f"{{1}}{acl.STAGING_MARK}a"
    for words in (("RENAME", "k", staged), ("HGETALL", staged)):
        assert execute(target.first, ("ACL", "DRYRUN", acl.RESTORE, *words)) != [b"OK"], words
