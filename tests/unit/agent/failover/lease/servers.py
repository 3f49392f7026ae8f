"""A model of Valkey replication as the HA loop observes it: roles, offsets, syncs, switchovers and writes."""

import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from valkeyctl.dataplane.connection.wire import Command, RawErrorReply, Reply
from valkeyctl.dataplane.model import Member

PORT = 6379
SMALL_WRITE_BYTES = len(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n")
EVICTION_BYTES = len(b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n")
_streams = itertools.count(1)
Reaches = Callable[[Member, Member], bool]


def host_of(member: Member) -> str:
    """Return the host name of `member`."""
    return f"{member}.test"


def new_stream() -> str:
    """Return a new, unique replication ID."""
    return f"{next(_streams):040x}"


@dataclass
class Server:
    """One simulated server process.

    Attributes:
        log: The writes that the server has, in order.
        stream: The replication ID.
        second: The previous replication ID, and the number of writes at which it ended.
        has_offset: Whether the server has a replication offset.
        switchover_target: The target of a running `FAILOVER TO`.
        demoted: Whether the server has already demoted itself in that `FAILOVER TO`.
        fenced: Whether its replicas were disconnected in that `FAILOVER TO`, which then never completes.
        remote_kills: How often the connections of other members' agents were closed.
        inbox: Commands received while frozen. They run `late_ticks` ticks after the thaw, even if the sender has given
            up, so other clients may be served first.
        last_connected: The time at which each replica was last connected.
        good: The number of replicas that were connected recently.
        refuses: Whether the server rejects writes. It notices `disk_full` only when it writes, so a new process does
            not know yet.
        weight: Bytes of the replication stream per write. With large ones, replicas report their offsets periodically.
        acked: The number of writes at the last such report.
        changes: The number of writes that this process has accepted from clients.
        reads: The number of reads that it has served.
        empty_pops: The number of `BRPOP` commands that have timed out.
        blocked: The number of clients that are blocked in `BRPOP`.
        evicted: The number of keys that it has evicted. Replicas that are cut off never receive those deletions.
        polls: The number of `INFO` commands that it has answered.
        stuck: Whether this replica receives nothing although its link is up.
        listed: The connected replicas, with the number of writes that each has.
        logged_at: The time of the last write to the AOF.
        loaded_from: The modification time of the AOF that the server loaded at startup.
    """

    member: Member
    run_id: str
    log: list[int] = field(default_factory=list[int])
    stream: str = field(default_factory=new_stream)
    second: tuple[str, int] = ("", 0)
    upstream: Member | None = None
    replica: bool = True
    linked: bool = False
    was_linked: bool = False
    followed: bool = False
    has_offset: bool = False
    alive: bool = True
    frozen: bool = False
    switchover_target: Member | None = None
    demoted: bool = False
    fenced: bool = False
    paused_ticks: int = 0
    remote_kills: int = 0
    late_ticks: int = 0
    disk_full: bool = False
    refuses: bool = False
    good: int = 0
    weight: int = SMALL_WRITE_BYTES
    acked: int = 0
    changes: int = 0
    reads: int = 0
    empty_pops: int = 0
    blocked: int = 0
    evicted: int = 0
    polls: int = 0
    stuck: bool = False
    last_connected: dict[Member, float] = field(default_factory=dict[Member, float])
    inbox: list[Sequence[Command]] = field(default_factory=list[Sequence[Command]])

    @property
    def writable(self) -> bool:
        """Return whether the server would accept a write now, ignoring disk errors."""
        return self.is_primary and self.switchover_target is None and self.paused_ticks <= 0

    @property
    def is_primary(self) -> bool:
        """Return whether the server is responsive and has the primary role."""
        return self.alive and not self.frozen and not self.replica

    def execute(self, commands: Sequence[Command]) -> list[Reply]:
        """Execute a pipeline, which may be one transaction, and return its replies."""
        if ("MULTI",) in commands:
            return [self.execute(commands[1:-1])]
        return [self.do(command) for command in commands]

    def do(self, command: Command) -> Reply:  # noqa: C901, PLR0911, PLR0912 - one return per command
        """Execute one command and return its reply."""
        match [str(word) for word in command]:
            case ["INFO", "server"]:
                return f"run_id:{self.run_id}\r\n".encode()
            case ["INFO", *_]:
                return self.info
            case ["REPLICAOF", "NO", "ONE"]:
                self.promote()
                return b"OK"
            case ["REPLICAOF", host, _]:
                if self.switchover_target is not None:
                    return RawErrorReply("ERR REPLICAOF not allowed while failing over.")
                self._follow(host)
                return b"OK"
            case ["FAILOVER", "TO", host, *_]:
                if self.replica:
                    return RawErrorReply("ERR FAILOVER is not valid when server is a replica.")
                self.switchover_target = _member(host)
                return b"OK"
            case ["FAILOVER", "ABORT"]:
                self.replica &= not self.demoted
                self.switchover_target, self.demoted, self.fenced = None, False, False
            case ["CLIENT", "PAUSE" | "UNPAUSE", *limit]:
                self.paused_ticks = 5 if limit else 0
            case ["CLIENT", "KILL", "TYPE", "replica"]:
                self.fenced, self.listed = self.switchover_target is not None, {}
            case ["CLIENT", "KILL", "USER", _, "LADDR", _]:
                self.remote_kills += 1
            case ["CONFIG", "GET", name]:
                return [name.encode(), b"0"]
            case ["ACL", "LIST"]:
                return []
            case ["CLIENT" | "CONFIG", *_]:
                pass
            case _:
                return RawErrorReply(f"ERR unknown command {command}")
        return b"OK"

    def promote(self) -> None:
        """Become a primary with a new replication ID, as `REPLICAOF NO ONE` does."""
        if self.replica:
            self.second, self.stream = (self.stream, len(self.log)), new_stream()
            self.replica, self.upstream, self.linked, self.has_offset = False, None, False, True

    def _follow(self, host: str) -> None:
        if not self.replica:
            self.followed = False
            self.blocked = 0
        self.replica, self.upstream, self.linked = True, _member(host), False

    def take(self, write: int) -> None:
        """Accept a client's write."""
        self.log.append(write)
        self.changes += 1
        self.has_offset = True
        self.refuses = self.disk_full

    def tick(self, others: dict[Member, Server], reaches: Reaches) -> None:
        """Run delayed commands, replicate, and advance a running switchover."""
        if self.frozen or not self.alive:
            return
        self.late_ticks -= 1
        self.paused_ticks -= 1
        if self.late_ticks <= 0:
            delayed, self.inbox = self.inbox, []
            for commands in delayed:
                self.execute(commands)
        if self.replica and self.upstream is not None:
            self._replicate(others.get(self.upstream), reaches)
        if self.switchover_target is not None and not self.fenced:
            self._advance_switchover(others.get(self.switchover_target), reaches)

    def _replicate(self, primary: Server | None, reaches: Reaches) -> None:
        reachable = (
            primary is not None and primary.alive and not primary.frozen and reaches(self.member, primary.member)
        )
        can_sync = primary is not None and (not primary.replica or (self.linked and primary.stream == self.stream))
        new_link, self.linked = (
            not self.linked,
            bool(reachable and can_sync and primary is not None and not primary.fenced),
        )
        if self.linked and primary is not None and not self.stuck:
            writes = not new_link and len(self.log) != len(primary.log)  # a full sync only writes to memory
            self.refuses = self.disk_full and (self.refuses or writes)
            self.log, self.stream, self.second = list(primary.log), primary.stream, primary.second
            self.was_linked = self.has_offset = primary.followed = True

    def _advance_switchover(self, target: Server | None, reaches: Reaches) -> None:
        reachable = target is not None and target.alive and not target.frozen and reaches(self.member, target.member)
        if not self.demoted:
            if reachable and target is not None and target.upstream == self.member and target.linked:
                target.log = list(self.log)
                self.replica, self.upstream, self.linked, self.demoted = True, target.member, False, True
            else:
                self.switchover_target = None  # timed out before demoting itself
        elif reachable and target is not None:
            target.promote()
            self.switchover_target, self.demoted = None, False

    @property
    def info(self) -> bytes:
        """Return the output of `INFO`."""
        state = "no-failover"
        if self.switchover_target is not None:
            state = "failover-in-progress" if self.demoted else "waiting-for-sync"
        stream_bytes = self.weight * len(self.log) + EVICTION_BYTES * self.evicted
        fields = {
            "redis_version": "7.2.4",
            "run_id": self.run_id,
            "uptime_in_seconds": "100",
            "loading": "0",
            "aof_enabled": "1",
            "blocked_clients": str(self.blocked),
            "cmdstat_set": f"calls={self.changes}",
            "cmdstat_get": f"calls={self.reads}",
            "cmdstat_brpop": f"calls={self.empty_pops}",
            "cmdstat_info": f"calls={self.polls}",
            "aof_last_write_status": "err" if self.refuses else "ok",
            "role": "slave" if self.replica else "master",
            "master_failover_state": state,
            "master_replid": self.stream,
            "master_repl_offset": str(stream_bytes + 2 if self.has_offset else 0),
            "master_replid2": self.second[0] or "0" * 40,
            "second_repl_offset": str(self.weight * self.second[1] + 3 if self.second[0] else -1),
            "repl_backlog_active": str(int(self.followed)),
            "repl_backlog_size": str(10 << 20),
            "connected_slaves": str(len(self.listed)),
            "min_slaves_good_slaves": str(self.good),
        }
        self.polls += 1
        if self.log:
            fields["db0"] = f"keys={len(self.log)},expires=0,avg_ttl=0"
        if self.replica:
            fields["master_host"] = host_of(self.upstream) if self.upstream else "127.0.0.1"
            fields["master_port"] = str(PORT if self.upstream else 1)
            fields["master_link_status"] = "up" if self.linked else "down"
            fields["master_last_io_seconds_ago"] = "0" if self.linked else "-1"
            fields["master_sync_in_progress"] = "0"
            fields["slave_repl_offset"] = fields["master_repl_offset"]
            if not self.linked:
                fields["master_link_down_since_seconds"] = "1" if self.was_linked else "-1"
        for number, (replica, writes) in enumerate(self.listed.items()):
            offset = self.weight * (min(self.acked, writes) if self.weight > SMALL_WRITE_BYTES else writes) + 2
            fields[f"slave{number}"] = f"ip={host_of(replica)},port={PORT},state=online,offset={offset},lag=0"
        return "".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode()

    listed: dict[Member, int] = field(default_factory=dict[Member, int])
    logged_at: float = 0.0
    loaded_from: float = 0.0


def _member(host: str) -> Member | None:
    name, _, domain = host.partition(".")
    return Member(0, int(name.rpartition("-")[2])) if domain == "test" else None
