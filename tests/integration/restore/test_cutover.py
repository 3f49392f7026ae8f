"""The updates of an instance that follows its source: the real provider, preview and Job, on real servers.

There are no agents, so the lockout is only recorded. tests/e2e/standby/test_grow.py shows its effect, and the fence.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from unittest.mock import Mock

import pytest

from tests.integration.providers.replication_env import DECLARED, FIRST, STATUS
from tests.integration.restore.following import JobProcess, repeating
from tests.integration.restore.harness import FILLED, PASSWORD, JobPod, ScratchServer, Servers, add_reader
from tests.integration.restore.stage import Capture, Stage, source_of, staged
from tests.support.consent import printed_code
from tests.support.desired_states import group_state
from tests.unit.kube.fake_api import FakeApi, Object
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.records.desired_state import write_desired_state
from valkeyctl.kube.records.lockout import read_successor, write_lockout
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.steps.backup.diagnosis import JobStalledError
from valkeyctl.operations.steps.bootstrap import follow
from valkeyctl.operations.steps.bootstrap.lockout import AllMembers, Lockout
from valkeyctl.operations.steps.bootstrap.source_fence import SourceFence
from valkeyctl.operations.steps.pods.jobs import main_container

#: The longest wait for an answer. A longer one stands for `timeoutSeconds`.
STALL_S = 30.0


@dataclass
class Move:
    """An instance and its Job. `stall_s` limits the next waits for the Job."""

    stage: Stage
    job: JobProcess
    stall_s: float = STALL_S

    def answering_job(self, _api: object, manifest: Object, *_: object, **__: object) -> Move:
        self.job.arguments = main_container(manifest)["args"]
        return self

    def await_answer(self, request: str, _timeout_s: float) -> Mapping[str, Any]:
        if not self.job.is_running:
            self.job.start()
        if answer := Poll("the answer", self.stall_s, 0.05).until(lambda: self.job.answer(request)):
            return encode(answer)
        raise JobStalledError("the copy made no progress")

    def follow(self, origin: Servers, **more: Any) -> None:
        self.stage.declare(source={**source_of(origin), "follow": True, **more})

    def remove_bootstrap(self) -> None:
        del self.stage.env.more["bootstrap"]


@pytest.fixture
def move(fake: FakeApi, monkeypatch: pytest.MonkeyPatch, pod: JobPod, scratch: ScratchServer) -> Iterator[Move]:
    with staged(fake, monkeypatch, pod, scratch, replicas=0) as stage:
        for user in (acl.RESTORE, acl.BACKUP):
            stage.execute("ACL", "SETUSER", user, "on", f">{PASSWORD}", *acl.server_rules(cluster=False)[user])
        created = Move(stage, JobProcess(fake, pod, (), Servers([stage.env.group.servers[FIRST]])))
        monkeypatch.setattr(follow, "AnsweringJob", created.answering_job)
        monkeypatch.setattr(follow, "stop_job", lambda *_: created.job.kill())
        yield created
        created.job.kill()


@pytest.fixture
def following(move: Move, origin: Servers) -> Move:
    move.follow(origin)
    assert move.stage.env.create()["phase"] == "Ready"
    assert (move.stage.keys, move.stage.is_locked) == (FILLED, True)
    return move


def test_cutover_fails_while_the_source_is_written(following: Move, origin: Servers, capsys: Capture) -> None:
    stage = following.stage
    assert not stage.env.changes()
    following.remove_bootstrap()
    capsys.readouterr()
    assert stage.env.changes()
    assert "cut over from the source" in capsys.readouterr().err
    following.stall_s = 3
    with repeating(lambda: origin.write(("INCR", "counter"))), pytest.raises(ValkeyctlError, match="become quiet"):
        stage.env.update()
    assert (stage.is_locked, following.job.is_running) == (True, True)
    following.stall_s = STALL_S
    stage.env.update()
    assert (stage.state, stage.is_locked) == ("Complete", False)
    assert [int(stage.execute("GET", "counter"))] == list(map(int, origin.on_all(("GET", "counter"))))

    stage.execute("SET", "counter", "by a new client")
    following.follow(origin)
    assert "has no effect" in stage.preview(capsys)
    stage.env.update()
    assert (stage.execute("STRLEN", "counter"), stage.is_locked) == (15, False), "a revert copies nothing"


@pytest.mark.parametrize("step", ["disconnect_job", "end"])
def test_killed_cutover_verifies_again(
    following: Move, origin: Servers, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def exit_cli(_: Lockout) -> None:
        raise ReconcileInterruptedError("the Pulumi CLI has exited")

    following.remove_bootstrap()
    with monkeypatch.context() as patch, pytest.raises(ValkeyctlError, match="exited"):  # noqa: PT012 - a scoped patch
        patch.setattr(Lockout, step, exit_cli)
        following.stage.env.update()
    following.job.kill()
    origin.write(("SET", "resumed", "value"), ("DEL", "key:1"))
    following.stage.env.update()
    assert (following.stage.execute("EXISTS", "resumed"), following.stage.execute("EXISTS", "key:1")) == (1, 0)
    assert not following.stage.is_locked


def test_lost_record_is_no_cutover(following: Move, origin: Servers) -> None:
    following.job.kill()
    del following.stage.env.fake.objects[STATUS]["data"]["bootstrap"]
    origin.write(("SET", "late", "value"))
    following.remove_bootstrap()
    following.stage.env.update()
    assert following.stage.execute("EXISTS", "late") == 1


def test_follow_cannot_be_turned_off(following: Move, origin: Servers) -> None:
    following.follow(origin, follow=False)
    assert "remove the whole key `bootstrap`" in following.stage.refusal()


def test_fence_lasts_only_if_the_cutover_succeeds(
    following: Move, origin: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = following.stage
    api = connect(stage.env.fake.kubeconfig, None)
    write_desired_state(api, "valkey", group_state("owner", "old", "replica", 0, formed=True))
    template = stage.env.fake.objects["/apis/batch/v1/namespaces/valkey/cronjobs/sessions-bootstrap"]
    main_container(template["spec"]["jobTemplate"])["args"].append("--source-instance=old")
    monkeypatch.setattr(SourceFence, "_members", lambda *_: Mock(AllMembers))
    await_replicas = Lockout.await_replicas

    def cut_over_until(error: ValkeyctlError) -> str:
        def fail_once_fenced(lockout: Lockout) -> object:
            if read_successor(api, "valkey", "old"):
                raise error
            return await_replicas(lockout)

        with monkeypatch.context() as patch:
            patch.setattr(Lockout, "await_replicas", fail_once_fenced)
            with pytest.raises(ValkeyctlError, match=error.what):
                stage.env.update()
        return read_successor(api, "valkey", "old")

    bootstrap = stage.env.more.pop("bootstrap")
    assert cut_over_until(ValkeyctlError("a replica lags")) == ""
    assert cut_over_until(ReconcileInterruptedError("the Pulumi CLI has exited")) == "sessions"
    stage.env.update(bootstrap=bootstrap)
    assert (read_successor(api, "valkey", "old"), stage.is_locked) == ("", True), "a revert cancels the cutover"
    origin.write(("SET", "late", "value"))
    stage.env.update()
    assert (read_successor(api, "valkey", "old"), stage.is_locked, stage.keys) == ("sessions", False, FILLED + 1)


def test_fenced_instance_stays_locked_in_its_own_updates(move: Move, capsys: Capture) -> None:
    stage = move.stage
    stage.env.create()
    write_lockout(connect(stage.env.fake.kubeconfig, None), "valkey", "sessions", locked=True, successor="new")
    capsys.readouterr()
    assert not stage.env.changes()
    assert "the data has moved to new" in capsys.readouterr().err, "a revert of the whole move must not be silent"
    stage.env.update()
    assert stage.is_locked
    del stage.env.fake.objects[DECLARED]["data"]["movedTo"]  # As docs/how-to/move-in.md#go-back describes.
    assert stage.env.changes()
    stage.env.update()
    assert not stage.is_locked


def empty(origin: Servers) -> None:
    origin.first.kill()
    origin.first.start()
    origin.first.await_ping()


def remedy_of(update: Callable[[], object]) -> str:
    with pytest.raises(ValkeyctlError, match="lacks the data") as raised:
        update()
    return raised.value.remedy


def test_copy_of_a_lost_source_can_be_served_with_consent(following: Move, origin: Servers) -> None:
    empty(origin)
    following.remove_bootstrap()
    remedy = remedy_of(following.stage.env.update)
    following.stage.env.update(consent=printed_code(remedy.partition("To cut over")[2]))
    assert (following.stage.keys, following.stage.is_locked) == (FILLED, False)


def test_copy_of_a_lost_source_can_be_replaced_with_consent(following: Move, origin: Servers) -> None:
    empty(origin)
    origin.write(("SET", "new", "value"))
    following.stage.env.update(consent=printed_code(remedy_of(following.stage.env.update)))
    assert (following.stage.keys, following.stage.is_locked) == (1, True)


def test_preview_refuses_a_source_that_denies_tracking(move: Move, origin: Servers) -> None:
    add_reader(origin)
    move.follow(origin, username="reader")
    assert "does not report changed keys" in move.stage.refusal()
