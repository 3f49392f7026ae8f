"""Fakes for the components of an agent, and a member environment in a temporary directory."""

import io
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from tests.support.passwords import mount_secret
from tests.support.timeouts import TIMEOUT_S
from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus, ProcessState, ShardReplica, SlotOwner
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.connection.wire import Command, Reply
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.view import Role

ONE, OTHER = Member(0, 0), Member(0, 1)
ONE_ID, OTHER_ID = "1" * 40, "2" * 40
SLOTS = SlotSet.span(0, 16383)


def make_environment(folder: Path, member: Member = ONE) -> Environment:
    """Return an `Environment` whose mounts are directories in `folder`, and write its configuration and password."""
    for name in ("config", "data", "run", "run-kept"):
        (folder / name).mkdir(exist_ok=True)
    (folder / "config" / "valkey.conf").write_text("appendonly no\n")
    (folder / "config" / "live.conf").write_text('maxmemory "1gb"\n')
    (folder / "password").write_bytes(b"secret")
    pod = f"t-{member}"
    return Environment(
        pod=pod,
        namespace="n",
        instance="t",
        address="127.9.0.1",
        host=f"{pod}.t-headless.n.svc",
        member=member,
        config=folder / "config",
        secret=folder / "password",
        system_secret=mount_secret(folder / "system"),
        data=folder / "data",
        run=folder / "run",
    )


def primary_status(**overrides: object) -> MemberStatus:
    """Return the status of `ONE`: a primary of `OTHER` that is down, held at the startup gate, and has no data."""
    fields: dict[str, object] = {
        "member": ONE,
        "server": ProcessState.DOWN,
        "held": True,
        "node_id": ONE_ID,
        "slots": SLOTS,
        "config_epoch": 1,
        "current_epoch": 1,
        "shard_replicas": (ShardReplica(OTHER_ID, OTHER, ONE_ID),),
    }
    return MemberStatus(**{**fields, **overrides})  # type: ignore[arg-type]


def replica_status(**overrides: object) -> MemberStatus:
    """Return the status of `OTHER`: a running replica that is in sync with `ONE`."""
    fields: dict[str, object] = {
        "member": OTHER,
        "server": ProcessState.UP,
        "node_id": OTHER_ID,
        "role": Role.REPLICA,
        "primary_id": ONE_ID,
        "current_epoch": 1,
        "data": DataState(DataKind.IN_MEMORY, "r" * 40, 1000),
        "synced": True,
        "owners": (SlotOwner(ONE_ID, ONE, 1, SLOTS),),
    }
    return MemberStatus(**{**fields, **overrides})  # type: ignore[arg-type]


def promoted_status() -> MemberStatus:
    """Return the status of `OTHER` after its promotion."""
    return replica_status(role=Role.PRIMARY, primary_id="", slots=SLOTS, config_epoch=2, current_epoch=2, owners=())


@dataclass
class FakeMonitor:
    """A fake server monitor whose state the test sets."""

    state: ServerState = field(
        default_factory=lambda: ServerState(0, ServerPhase.DOWN, time.monotonic(), time.monotonic())
    )
    poll_requests: int = 0
    late: bool = False

    def request_poll(self) -> None:
        self.poll_requests += 1

    def wait(self, _after: int, _timeout_s: float) -> ServerState:
        return self.state

    def refresh(self, _timeout_s: float) -> ServerState:
        """Return the same state with a new timestamp, or with the old one if `late` simulates a timeout."""
        if not self.late:
            self.state = replace(self.state, at=time.monotonic())
        return self.state

    def set_phase(self, phase: ServerPhase, *, info: bytes = b"") -> ServerState:
        """Switch to a new state in `phase`, and return it."""
        now = time.monotonic()
        self.state = ServerState(self.state.number + 1, phase, now, now, info=info)
        return self.state


class FakeConnection:
    """A connection that records each command in `received`, and replies with `reply(command)`."""

    def __init__(self, reply: Callable[[Command], Reply] = lambda _: b"OK") -> None:
        self._reply = reply
        self.received: list[Command] = []

    def execute(self, *commands: Command) -> list[Reply]:
        self.received += commands
        return [self._reply(command) for command in commands]

    def __enter__(self) -> FakeConnection:
        return self

    def __exit__(self, *_: object) -> None:
        pass


def fake_local(**attributes: object) -> Any:
    """Return a stand-in for `LocalMember` that has a silent log, a `FakeMonitor` and the given attributes."""
    events = {"in_prestop": threading.Event(), "pod_deleted": threading.Event()}
    return SimpleNamespace(**{"log": Log(to=io.StringIO()), "monitor": FakeMonitor(), **events, **attributes})


@dataclass
class FakeReporter:
    """A fake `MemberStatus` provider that returns `status`, or raises it if it is an exception."""

    status: MemberStatus | Exception
    out_of_sync_calls: int = 0

    def current(self) -> MemberStatus:
        if isinstance(self.status, Exception):
            raise self.status
        return self.status

    def current_or_placeholder(self) -> MemberStatus:
        return (
            self.status
            if isinstance(self.status, MemberStatus)
            else MemberStatus(ONE, data=DataState(DataKind.UNKNOWN))
        )

    def clear_disk_cache(self) -> None:
        """Do nothing, because `status` is not cached."""

    def mark_out_of_sync(self) -> None:
        self.out_of_sync_calls += 1


@dataclass
class FakePeers:
    """A fake peer API that returns the statuses from `statuses` and records the members queried."""

    statuses: Callable[[], Mapping[Member, MemberStatus]]
    queries: list[frozenset[Member]] = field(default_factory=list[frozenset[Member]])

    def query(self, members: Iterable[Member], _timeout_s: float) -> Mapping[Member, MemberStatus]:
        wanted = frozenset(members)
        self.queries.append(wanted)
        return {member: status for member, status in self.statuses().items() if member in wanted}


class Running:
    """A context manager that runs a component in a thread, and asserts on exit that it stopped without an error."""

    def __init__(self, run: Callable[[Worker], None]) -> None:
        self.stopping = threading.Event()
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(run,))

    def _run(self, run: Callable[[Worker], None]) -> None:
        try:
            run(Worker(self.stopping))
        except BaseException as error:  # noqa: BLE001 - reported on exit
            self._failure = error

    def __enter__(self) -> Running:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self._thread.join(TIMEOUT_S)
        assert not self._thread.is_alive()
        assert self._failure is None, self._failure


def eventually(
    condition: Callable[[], object], message: Callable[[], object] = lambda: "timed out", *, within_s: float = TIMEOUT_S
) -> None:
    """Poll until `condition` returns a true value. Fails with `message` after `within_s` seconds."""
    deadline = time.monotonic() + within_s
    while not condition():
        assert time.monotonic() < deadline, message()
        time.sleep(0.02)
