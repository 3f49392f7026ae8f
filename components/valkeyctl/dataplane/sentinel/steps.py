"""The steps of a Sentinel plan: immutable records of an action and the Sentinel or server that it applies to.

Steps contain no passwords; the executor supplies them.
"""

from dataclasses import dataclass, field
from typing import ClassVar

from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.reconcile.steps import BaseStep
from valkeyctl.dataplane.sentinel.model import Parameters


@dataclass(frozen=True)
class Monitor(BaseStep):
    """`SENTINEL MONITOR` with all parameters, on a Sentinel that does not monitor the name."""

    name: str
    address: Address
    quorum: int
    parameters: Parameters
    retry_after_s: ClassVar[float] = 1.0
    took_effect: ClassVar[tuple[str, ...]] = ("Duplicate master name", "Duplicate primary name")
    template: ClassVar[str] = "monitor {name} at {address}"


@dataclass(frozen=True)
class Remonitor(Monitor):
    """`SENTINEL REMOVE` followed by `Monitor`, on a Sentinel that monitors the wrong server.

    It is delayed so that the Sentinels' hello messages, sent every 2 s, can correct the Sentinel first.
    """

    confirm_after_s: ClassVar[float] = 6.0
    retry_after_s: ClassVar[float] = 3.0
    took_effect: ClassVar[tuple[str, ...]] = ("No such master",)
    template: ClassVar[str] = "remove {name} and monitor it again at {address}"


@dataclass(frozen=True)
class Remove(BaseStep):
    """`SENTINEL REMOVE` on a Sentinel that is being scaled in."""

    name: str
    took_effect: ClassVar[tuple[str, ...]] = ("No such master",)
    template: ClassVar[str] = "stop monitoring {name}"


@dataclass(frozen=True)
class RemoveWrongPrimary(Remove):
    """`SENTINEL REMOVE` on a Sentinel that monitors the wrong server and would propagate it to the others."""

    confirm_after_s: ClassVar[float] = 6.0


@dataclass(frozen=True)
class StopMonitoring(Remove):
    """`SENTINEL REMOVE` when there is no primary and no Sentinel can promote one, so that the reconciler may.

    It is delayed so that the Sentinels have time to discover each other and the servers.
    """

    confirm_after_s: ClassVar[float] = 6.0
    template: ClassVar[str] = "stop monitoring {name}, because the Sentinels can no longer fail it over"


@dataclass(frozen=True)
class SetParameters(BaseStep):
    """`SENTINEL SET` of the monitoring parameters."""

    name: str
    parameters: Parameters

    def describe(self) -> str:
        p = self.parameters
        return (
            f"{self.member}: set down-after {p.down_after_ms} ms, failover-timeout {p.failover_timeout_ms} ms, "
            f"parallel-syncs {p.parallel_syncs}"
        )


@dataclass(frozen=True)
class SetQuorum(BaseStep):
    """`SENTINEL SET` of the quorum."""

    name: str
    quorum: int
    template: ClassVar[str] = "set the quorum to {quorum}"


@dataclass(frozen=True)
class SetAuth(BaseStep):
    """`SENTINEL SET` of the credentials, on a Sentinel that cannot reach a running server.

    This also makes the Sentinel close its connections to all servers, resolve their names again and reconnect.
    """

    name: str
    confirm_after_s: ClassVar[float] = 2.0
    retry_after_s: ClassVar[float] = 5.0

    def describe(self) -> str:
        return f"{self.member}: set its credentials for the servers"


@dataclass(frozen=True)
class Reconnect(SetAuth):
    """`SetAuth` on a Sentinel that is connected to the wrong server. Its next `INFO`, within 10 s, shows the result."""

    retry_after_s: ClassVar[float] = 12.0

    def describe(self) -> str:
        return f"{self.member}: reconnect to the servers, because one connection leads to the wrong server"


@dataclass(frozen=True)
class Reset(BaseStep):
    """`SENTINEL RESET`, which forgets all replicas and Sentinels and rediscovers the live ones.

    `stale` names the entries that are expected to disappear.
    """

    name: str
    stale: tuple[str, ...]
    retry_after_s: ClassVar[float] = 15.0

    def describe(self) -> str:
        return f"{self.member}: remove stale entries (SENTINEL RESET): {', '.join(self.stale)}"


@dataclass(frozen=True)
class SetPriority(BaseStep):
    """`CONFIG SET replica-priority` on a server, to steer a switchover or to restore the desired value."""

    priority: int
    retry_after_s: ClassVar[float] = 1.0
    template: ClassVar[str] = "set replica-priority {priority}"


@dataclass(frozen=True)
class SetInfoPeriod(BaseStep):
    """A change of the interval at which a Sentinel sends `INFO` to its servers, until the Sentinel restarts."""

    period_ms: int

    def describe(self) -> str:
        return f"{self.member}: poll the servers with INFO every {self.period_ms / 1000:g} s"


@dataclass(frozen=True)
class FollowPrimary(BaseStep):
    """`SENTINEL FAILOVER` to `to`, which is already the primary but which the Sentinel still lists as a replica."""

    name: str
    to: Member
    retry_after_s: ClassVar[float] = 5.0
    took_effect: ClassVar[tuple[str, ...]] = ("INPROG",)
    template: ClassVar[str] = "fail over {name} to {to}, which is already the primary (SENTINEL FAILOVER)"


@dataclass(frozen=True)
class SentinelFailover(BaseStep):
    """A switchover from the primary `member` to the replica `to`, with `SentinelSwitchoverDriver`.

    `target` is that replica's address as the primary lists it, and `sentinel` promotes it. `followers` are the other
    replicas that are in sync, and `witnesses` the other Sentinels that are healthy.
    """

    name: str
    to: Member
    target: Address
    sentinel: Member
    followers: tuple[Member, ...] = field(default=(), compare=False)
    witnesses: tuple[Member, ...] = field(default=(), compare=False)
    retry_after_s: ClassVar[float] = 3.0
    template: ClassVar[str] = "switch over {name} to {to}, through {sentinel} (SENTINEL FAILOVER)"


Action = (
    Monitor
    | Remove
    | SetParameters
    | SetQuorum
    | SetAuth
    | Reset
    | SetPriority
    | SetInfoPeriod
    | FollowPrimary
    | SentinelFailover
)
