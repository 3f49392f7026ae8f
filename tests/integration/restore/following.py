"""The Job that follows a source, as a process that can be killed, and the requests that `pulumi up` sends it."""

import json
import os
import secrets
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from tests.dataplane.servers import PORT
from tests.integration.restore.harness import PASSWORD, JobPod, Servers
from tests.support.process_logs import LOGS
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.backup import main
from valkeyctl.backup.follow import cutover, service
from valkeyctl.backup.job import Job
from valkeyctl.backup.report import RecordType, Reporter, parse_record
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.labels import desired_state_name, job_status_name, status_name
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.follow import FollowAnswer, FollowReport, FollowRequest, Goal, write_follow_request
from valkeyctl.kube.records.lockout import write_lockout
from valkeyctl.kube.records.serialization import decode
from valkeyctl.kube.records.status import read_status, write_bootstrap

TRACKING_RULES = (f"&{acl.INVALIDATION_CHANNEL}", *(f"+{command}" for command in acl.TRACKING_COMMANDS))
ANSWER_TIMEOUT_S = 60.0
NAMES = ("valkey", "sessions")
ORIGIN = "the source"


@dataclass(frozen=True)
class ProcessJob(Job):
    """A Job whose members are the addresses in `MEMBERS`."""

    @cached_property
    def scope(self) -> tuple[Api, str, str]:
        return connect(self.variables["FAKE_KUBECONFIG"], None), *NAMES

    def endpoints(self) -> Mapping[Member, Endpoint]:
        return {
            Member(index, 0): Endpoint(Member(index, 0), f"target-{index}", "servers.test", address, PORT)
            for index, address in enumerate(json.loads(self.variables["MEMBERS"]))
        }


@dataclass
class JobProcess:
    """The Job's container. Unless `quiet_s` is None, it replaces `QUIET_S` and shortens the other waits."""

    fake: FakeApi
    pod: JobPod
    arguments: Sequence[str]
    target: Servers
    quiet_s: float | None = 0.6
    process: subprocess.Popen[bytes] | None = None

    @cached_property
    def log(self) -> Path:
        return LOGS.keep(self.pod.root / "job.log")

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        members = [server.address for server in (*self.target.replicas, *self.target.primaries)]
        variables = {"MEMBERS": json.dumps(members), "FAKE_KUBECONFIG": self.fake.kubeconfig}
        if self.quiet_s is not None:
            variables["QUIET_S"] = str(self.quiet_s)
        with self.log.open("ab") as log:
            environment = {**os.environ, **self.pod.variables, **variables}
            command = [sys.executable, "-m", __name__, *self.arguments]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def answer(self, request: str) -> FollowAnswer | None:
        """Return the answer to a request, if there is one yet."""
        text = self.log.read_text()
        assert PASSWORD.strip() not in text
        assert self.is_running, text
        records = filter(None, map(parse_record, text.splitlines()))
        answers = (decode(FollowAnswer, record.result) for record in records if record.type is RecordType.READY)
        return next((answer for answer in answers if answer.request == request), None)


class FollowJob(JobProcess):
    """The Job with the records that `pulumi up` would write. Its `arguments` name only the source."""

    def __enter__(self) -> FollowJob:
        self.arguments = ("bootstrap", f"--origin={ORIGIN}", "--follow", *self.arguments)
        for name in (desired_state_name, status_name, job_status_name):
            self.fake.put(f"/api/v1/namespaces/valkey/configmaps/{name('sessions')}", {"data": {}})
        write_bootstrap(*self.scope, BootstrapRecord(BootstrapState.PENDING, ORIGIN, follows=True))
        write_lockout(*self.scope, locked=True, discardable=True)
        self.request(Goal.CATCH_UP)
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @cached_property
    def scope(self) -> tuple[Api, str, str]:
        return connect(self.fake.kubeconfig, None), *NAMES

    def request(self, goal: Goal) -> str:
        request = FollowRequest(secrets.token_hex(8), goal)
        write_follow_request(*self.scope, request)
        return request.id

    def await_answer(self, request: str, timeout_s: float = ANSWER_TIMEOUT_S) -> FollowAnswer:
        answer = Poll("the answer", timeout_s, 0.05).until(lambda: self.answer(request))
        assert answer is not None, self.log.read_text()
        return answer

    def ask(self, goal: Goal) -> FollowAnswer:
        """Return the answer to a new request, which must succeed."""
        answer = self.await_answer(self.request(goal))
        assert answer.failure is None, self.log.read_text()
        return answer

    @property
    def report(self) -> FollowReport:
        status = read_status(*self.scope)
        return (status and status.follow) or FollowReport()

    @property
    def passes(self) -> int:
        """The number of passes that have begun."""
        return self.log.read_text().count(f"copying {ORIGIN}")


@contextmanager
def repeating(action: Callable[[], Any], interval_s: float = 0.02) -> Iterator[None]:
    """Run `action` in a thread, at least once before the block and then until its end."""
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.wait(interval_s):
            action()

    action()
    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


if __name__ == "__main__":
    if "QUIET_S" in os.environ:
        cutover.QUIET_S = float(os.environ["QUIET_S"])
        service.REQUEST_INTERVAL_S = service.FIRST_DELAY_S = 0.05
        service.MAX_DELAY_S = 0.5
    sys.exit(main.run(sys.argv[1:], ProcessJob(dict(os.environ), Reporter())))
