"""A deterministic simulation of Lease failover: servers, watchdogs, an API server, a network and one clock.

The `LeaseController`s are real and write real files, but their threads run in turn. Any blocking call may take
arbitrarily long: `World.pause_probability` is the probability that an agent freezes at such a point. The simulation
raises `TwoPrimariesError` as soon as two servers accept writes.
"""

import itertools
import random
import shutil
import tempfile
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.support.desired_states import group_state
from tests.unit.agent.failover.lease.pods import TICK_S, Pod
from tests.unit.agent.failover.lease.servers import SMALL_WRITE_BYTES, Server
from valkeyctl.dataplane.connection.wire import Command
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.api.errors import ApiConflictError, ApiUnreachableError
from valkeyctl.kube.leases.primary import SWITCHOVER_REQUEST_ANNOTATION

DURATION_S = 10
RECOVERY_S = 110.0
VERSION_STEP = 1000
ZERO, ONE, TWO = (Member(0, ordinal) for ordinal in range(3))
MAX_LAG_S = 5.0
"""Maximum time since a replica was last connected for it to count as good (`min-replicas-max-lag`)."""


class TwoPrimariesError(AssertionError):
    """Two servers accepted writes at the same time."""


class World:
    """The simulated replication group with its agents, API server and network.

    Args:
        members: Number of members.
        seed: Seed for scheduling and random faults.
        persistent: Whether servers keep their data across restarts.
        durations: Lease duration in seconds from each member's Pod template, by ordinal.
        min_replicas: `min-replicas-to-write`.
    """

    def __init__(
        self,
        members: int,
        seed: int = 0,
        *,
        persistent: bool = False,
        durations: Sequence[int] = (DURATION_S,) * 5,
        min_replicas: int = 0,
    ) -> None:
        self.durations = durations
        self.min_replicas = min_replicas
        self.now = 1000.0
        self.root = Path(tempfile.mkdtemp(prefix="lease-failover-"))
        self.random = random.Random(seed)  # noqa: S311 - not used for secrets
        self.pause_probability = 0.0
        self.write_s = 0.0
        """Seconds that the API server takes before it applies or rejects a write of an agent."""
        self.spec = ReplicationSpec("t", members - 1, formed=True, persistent=persistent)
        self.persistent = persistent
        self.nodes = {member: f"node{member.ordinal}" for member in self.spec.members}
        self.zones: dict[str, str] = {}
        self.desired_state = group_state("o", "t", "replica", members - 1, automatic_failover_s=DURATION_S)
        self.lease: dict[str, Any] = {
            "metadata": {"name": "t-primary", "uid": "1", "resourceVersion": "1", "annotations": {}},
            "spec": {"holderIdentity": "t-s0-0", "leaseDurationSeconds": DURATION_S, "leaseTransitions": 0},
        }
        self.lease["metadata"]["annotations"]["valkeyctl/primary-candidates"] = ",".join(map(str, range(members)))
        self.due: list[tuple[float, Callable[[], None]]] = []
        self.delayed: list[tuple[float, dict[str, Any]]] = []
        self.cut_from_api: set[Member] = set()
        self.peer_delay_s = 0.0
        self.cuts: set[frozenset[Member]] = set()
        self.cut_from_client: set[Member] = set()
        self.busy: set[Member] = set()
        self.full: set[Member] = set()
        self.loading: set[Member] = set()
        self.servers: dict[Member, Server] = {}
        self._disk_streams: dict[Member, str] = {}
        self._logged_at: dict[Member, float] = {}
        self.disks: dict[Member, list[int]] = {}
        self.pods: dict[Member, Pod] = {}
        self.weight = SMALL_WRITE_BYTES
        self.aof = self.fsync_always = False
        self.acknowledged: list[int] = []
        self.refused_since: float | None = None
        self.longest_gap_s = 0.0
        self.lossy = False
        self.before_command: Callable[[Member, Sequence[Command]], None] = lambda _by, _commands: None
        self.before_connecting: Callable[[Member], None] = lambda _by: None
        self.after_lease_write: Callable[[Member], None] = lambda _by: None
        self._writes = itertools.count(1)
        self._versions = itertools.count(2, VERSION_STEP)
        self._restored = itertools.count(1)
        self._snapshot = self.lease
        self._runs = itertools.count(1)
        self._depth = 0
        for member in self.spec.members:
            if persistent:  # the instance was Ready before, so empty disks would mean data loss
                self.disks[member], self._disk_streams[member] = [0], "a" * 40
            self.start_server(member, None)
        for member in self.spec.members:
            self.make_pod(member)

    def close(self) -> None:
        """Delete the files of all Pods."""
        shutil.rmtree(self.root, ignore_errors=True)

    def make_pod(self, member: Member) -> None:
        """Create a Pod with an empty memory volume."""
        run = Path(tempfile.mkdtemp(prefix=f"{member}-", dir=self.root))
        self.pods[member] = Pod(self, member, run)

    def run(self, seconds: float) -> None:
        """Advance the simulation by `seconds`."""
        end = self.now + seconds
        while self.now < end:
            self.tick()

    def pass_time(self, seconds: float, *, frozen: Member) -> None:
        """Advance the simulation while the agent of `frozen` is blocked."""
        pod = self.pods[frozen]
        was_busy, pod.busy = pod.busy, True
        self._depth += 1
        try:
            self.run(seconds)
        finally:
            self._depth -= 1
            pod.busy = was_busy

    def pause(self, member: Member) -> None:
        """Freeze the agent of `member` for a random time, with probability `pause_probability`."""
        if self._depth < 3 and self.random.random() < self.pause_probability:
            self.pass_time(self.random.choice((0.3, 2.0, 6.0, 9.4, 11.0, 25.0)), frozen=member)

    def waits_for_api(self, member: Member, timeout_s: float, body: dict[str, Any] | None = None) -> str:
        """Choose the outcome of an API request. `body` is given for a write.

        Returns:
            "" for a normal response, "slow" for a delayed one, or "lost" for a write without a response.

        Raises:
            ApiUnreachableError: The member is cut off from the API server, or a read gets no response.
        """
        if member in self.cut_from_api:
            self.wait_in_request(timeout_s)
            raise ApiUnreachableError("no answer")
        if self._depth < 3 and self.random.random() < self.pause_probability:
            outcome = self.random.choice(("slow", "lost", "late"))
            if outcome == "late" and body is not None:
                self.delayed.append((self.now + self.random.choice((1.0, 5.0, 12.0, 30.0)), body))
            if outcome == "slow":
                return outcome
            self.wait_in_request(timeout_s)
            if outcome == "lost" and body is not None and self.random.random() < 0.5:
                self._try_put(body)
            if body is None:
                raise ApiUnreachableError("no answer")
            return "lost"
        return ""

    def wait_in_request(self, seconds: float) -> None:
        """Advance the simulation while one thread waits for the API server. The agent's other threads keep running."""
        self._depth += 1
        try:
            self.run(seconds)
        finally:
            self._depth -= 1

    def put(self, body: dict[str, Any]) -> dict[str, Any]:
        """Write the Lease. Raises `ApiConflictError` if the UID or resourceVersion does not match."""
        stored, submitted = self.lease.get("metadata") or {}, body["metadata"]
        if (submitted.get("uid"), submitted.get("resourceVersion")) != (
            stored.get("uid"),
            stored.get("resourceVersion"),
        ):
            raise ApiConflictError("the object has been modified", status=409)
        version = str(next(self._versions))
        self.lease = {**body, "metadata": {"uid": version, **submitted, "resourceVersion": version}}
        return self.lease

    def annotate(self, name: str, member: Member) -> None:
        """Set an annotation of the Lease to the Pod name of `member`, as `pulumi up` or an administrator does."""
        if self.lease:
            annotations = {**self.lease["metadata"]["annotations"], name: f"t-{member}"}
            self.put({**self.lease, "metadata": {**self.lease["metadata"], "annotations": annotations}})

    def request_switchover(self, member: Member) -> None:
        self.annotate(SWITCHOVER_REQUEST_ANNOTATION, member)

    def delete_lease(self) -> None:
        """Delete the Lease, as an administrator might. Writes based on an earlier read then conflict."""
        self.lease = {}

    def save_store(self) -> None:
        """Take a snapshot of the API server's store."""
        self._snapshot = self.lease or self._snapshot

    def restore_store(self) -> None:
        """Restore the last snapshot, which also rewinds the resourceVersion.

        All objects share the resourceVersion counter, so the Lease is very unlikely to get the same value twice.
        """
        self.lease = self._snapshot
        version = int(self.lease["metadata"]["resourceVersion"])
        self._versions = itertools.count(version + next(self._restored), VERSION_STEP)

    def _try_put(self, body: dict[str, Any]) -> None:
        with suppress(ApiConflictError):
            self.put(body)

    def later(self, seconds: float, what: Callable[[], None]) -> None:
        """Schedule `what` to run in `seconds`, even if an agent is in the middle of a call."""
        self.due.append((self.now + seconds, what))

    def tick(self) -> None:
        """Advance the simulation by `TICK_S`."""
        self.now = round(self.now + TICK_S, 3)
        for entry in [entry for entry in self.due if entry[0] <= self.now]:
            self.due.remove(entry)
            entry[1]()
        for due in [entry for entry in self.delayed if entry[0] <= self.now]:
            self.delayed.remove(due)
            self._try_put(due[1])
        for member, pod in self.pods.items():
            pod.watchdog()
            if self.lease and pod.awake and not pod.busy and member not in self.cut_from_api:
                pod.lease_client.update_cache(self.lease)  # a watch event
        for server in self.servers.values():
            previous_length = len(server.log)
            server.tick(self.servers, self.reaches)
            server.logged_at = self.now if len(server.log) != previous_length else server.logged_at
            if self.now % 1.0 < TICK_S / 2:
                server.acked = len(server.log)
        self._count_replicas()
        self.check()
        self._write()
        for pod in self.random.sample(list(self.pods.values()), len(self.pods)):
            pod.tick()
            self.check()

    def _count_replicas(self) -> None:
        for member, server in self.servers.items():
            replicas = {
                m: replica for m, replica in self.servers.items() if replica.alive and replica.upstream == member
            }
            server.last_connected |= {m: self.now for m, replica in replicas.items() if replica.linked}
            server.good = sum(self.now - server.last_connected.get(m, 0.0) <= MAX_LAG_S for m in replicas)

    def _write(self) -> None:
        """Simulate a client that sends a write to every server that it reaches."""
        accepted = [member for member in self.servers if member not in self.cut_from_client and self.write_to(member)]
        if accepted:
            self.refused_since = None
        else:
            self.refused_since = self.now if self.refused_since is None else self.refused_since
            self.longest_gap_s = max(self.longest_gap_s, self.now - self.refused_since)

    def write_to(self, member: Member) -> bool:
        """Send one write to the server of `member`, and return whether it was acknowledged."""
        server = self.servers[member]
        if not server.writable or server.refuses or server.good < self.min_replicas:
            return False
        write = next(self._writes)
        server.take(write)
        server.logged_at = self.now
        self.acknowledged.append(write)
        return True

    def check(self) -> None:
        """Raise `TwoPrimariesError` if more than one server is writable."""
        primaries = [member for member, server in self.servers.items() if server.writable]
        if len(primaries) > 1:
            raise TwoPrimariesError(f"{primaries} at {self.now}\n{self.logs()}")

    def reaches(self, one: Member, other: Member) -> bool:
        return one == other or frozenset((one, other)) not in self.cuts

    def start_server(self, member: Member, follow: Member | None) -> None:
        """Start a replica on the member's disk. An RDB restores the replication ID and offset; an AOF does not."""
        disk = self.disks.get(member)
        server = Server(member, f"run{next(self._runs)}", upstream=follow, weight=self.weight)
        if disk is not None:
            server.log = list(disk)
            if not self.aof:
                server.stream, server.has_offset = self._disk_streams[member], True
            else:
                server.loaded_from = server.logged_at = self._logged_at.get(member, 0.0)
        server.disk_full = member in self.full
        self.servers[member] = server

    def loaded(self, member: Member) -> DataState:
        """Return the disk metadata that the agent read when the server started."""
        server = self.servers[member]
        if not self.aof or server.was_linked or not server.loaded_from:
            return DataState()
        return DataState(DataKind.COMPLETE_AOF if self.fsync_always else DataKind.AOF, written_at=server.loaded_from)

    def write_heavily(self) -> None:
        """Make each write take 2 MiB of the replication stream from now on, i.e. 10 MiB per second."""
        self.weight = 2 << 20
        for server in self.servers.values():
            server.weight = self.weight

    def kill_server(self, member: Member) -> None:
        """Kill the server with SIGKILL. Its container restarts after 0.5 s."""
        server = self.servers[member]
        if not server.alive:
            return
        self.lossy = True
        server.alive = False
        if member not in self.full:
            self._write_disk(member)
        self.pods[member].restart_at = self.now + 0.5

    def _write_disk(self, member: Member) -> None:
        if self.persistent:
            server = self.servers[member]
            self.disks[member], self._disk_streams[member] = list(server.log), server.stream
            self._logged_at[member] = server.logged_at

    def fill_disk(self, member: Member) -> None:
        """Fill the disk of `member`. The server notices at once and refuses writes."""
        if member not in self.full:
            self._write_disk(member)
        self.full.add(member)
        self.servers[member].disk_full = self.servers[member].refuses = True

    def free_disk(self, member: Member) -> None:
        """Free space on the disk of `member`. The server recovers by itself."""
        self.full.discard(member)
        self.servers[member].disk_full = self.servers[member].refuses = False

    def freeze_server(self, member: Member) -> None:
        self.servers[member].frozen = True

    def thaw_server(self, member: Member) -> None:
        server = self.servers[member]
        if server.alive and server.frozen:
            server.frozen = False
            server.late_ticks = self.random.choice((0, 1, 3, 6))
            self.pods[member].monitor.refresh(0)
            self.check()

    def freeze_agent(self, member: Member, seconds: float) -> None:
        self.pods[member].frozen_until = self.now + seconds

    def kill_agent(self, member: Member, seconds: float) -> None:
        """Kill the agent and restart it after `seconds`. Does nothing while the agent is in a call."""
        pod = self.pods[member]
        if not pod.busy and not pod.in_request:
            pod.begin()
            pod.dead_until = self.now + seconds

    def lose_node(self, member: Member) -> None:
        """Replace the whole Pod of `member` after 3 s. Does nothing while the agent is in a call."""
        pod = self.pods[member]
        if pod.busy or pod.in_request:
            return
        self.kill_server(member)
        self.make_pod(member)
        self.pods[member].dead_until = self.now + 3.0
        self.pods[member].restart_at = self.now + 3.0

    def force_delete(self, member: Member) -> None:
        """Stop the server of `member`. Its agent loses API access, retires, and is restarted after 2 s."""
        pod = self.pods[member]
        self.cut_from_api.add(member)
        self.kill_server(member)
        pod.restart_at = self.now + 3.0
        pod.monitor.refresh(0)
        assert pod.controller.retire()
        self.run(2.0)
        self.kill_agent(member, 1.0)
        self.cut_from_api.discard(member)

    def cut_off(self, member: Member) -> None:
        """Partition `member` from all other members. It can still reach the API server."""
        self.cuts |= {frozenset((member, other)) for other in self.pods if other != member}

    def heal(self) -> None:
        """Clear partitions, freezes, full disks, slow writes and random pauses."""
        self.write_s = 0.0
        self.pause_probability = 0.0
        self.cut_from_api.clear()
        self.cuts.clear()
        self.cut_from_client.clear()
        for member, pod in self.pods.items():
            self.free_disk(member)
            pod.frozen_until = min(pod.frozen_until, self.now)
            self.thaw_server(member)

    def assert_writes_resume(self) -> None:
        """Stop the faults, and assert that a primary, which all other members replicate, accepts writes again."""
        self.heal()
        self.busy.clear()
        for member, pod in self.pods.items():
            pod.without_lease = pod.lease_failover_disabled = False
            pod.dead_until = min(pod.dead_until, self.now)
            if not self.servers[member].alive:
                pod.restart_at = min(pod.restart_at, self.now)
        deadline = self.now + RECOVERY_S
        while True:
            acknowledged = len(self.acknowledged)
            self.run(1.0)
            if self.settled() and len(self.acknowledged) > acknowledged:
                return
            assert self.now < deadline, self.logs()

    @property
    def primary(self) -> Member | None:
        """Return the member whose server is writable, if any."""
        writable = [member for member, server in self.servers.items() if server.writable]
        return writable[0] if writable else None

    @property
    def transitions(self) -> int:
        """Return how often the Lease changed its holder."""
        return int(self.lease["spec"]["leaseTransitions"])

    def settled(self) -> bool:
        """Return whether there is one primary and all other servers replicate from it."""
        primary = self.primary
        return primary is not None and all(
            server.alive and (member == primary or (server.linked and server.upstream == primary))
            for member, server in self.servers.items()
        )

    def logs(self) -> str:
        return "\n".join(
            f"{member}: {line}" for member, pod in self.pods.items() for line in pod.output.getvalue().splitlines()
        )


@contextmanager
def simulated(members: int, **options: Any) -> Generator[World]:
    """Yield a `World` that has had the time to form. Whatever happens to it, writes must resume afterward."""
    with closing(World(members, **options)) as world:
        world.run(5.0)
        yield world
        world.assert_writes_resume()
