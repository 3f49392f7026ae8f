"""The switchover that an agent starts. A subclass per topology supplies the command that moves the primary role."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server.client import ServerLink
from valkeyctl.agent.server.state import ServerState, in_sync_replicas
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.ranking import Candidate, best_first
from valkeyctl.dataplane.replication.clients import Routing
from valkeyctl.dataplane.replication.switchover import SwitchoverDriver
from valkeyctl.dataplane.wait import CLOCK, Clock

SOURCE = "prestop"
POLL_TIMEOUT_S = 1.0
"""Seconds to wait for a new poll of the local server."""
MAX_FOLLOWER_LAG_S = 3.0
"""Seconds without an acknowledgment after which a replica may be lost.

A switchover does not try to point such a replica at the new primary, because clients would wait for the timeout.
"""


@dataclass(frozen=True)
class SwitchoverRequest:
    """The parameters of a switchover from the local server.

    Attributes:
        deadline: The monotonic time after which no attempt starts.
        excluded: The replicas that must not be promoted, by the address under which the server lists them.
        is_urgent: Whether clients already fail, so that waiting for a better moment gains nothing.
        server_stays: Whether the server keeps running, so that the switchover must leave no temporary setting behind.
    """

    deadline: float
    excluded: frozenset[Address] = frozenset()
    is_urgent: bool = False
    server_stays: bool = False


class ShutdownSwitchover(ABC):
    """A switchover from the local server to the best replica that accepts it."""

    _MIN_ATTEMPT_S = 0.0
    """Seconds that must remain until the deadline to start another attempt."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._monitor = local.monitor
        self._log = local.log

    def switch_over(self, request: SwitchoverRequest) -> str:
        """Try the online replicas, best candidate first, until one is promoted. Return the outcome for the log.

        Never raises.
        """
        tried: set[Address] = set()
        while (state := self._monitor.refresh(POLL_TIMEOUT_S)).serving:
            if state.is_replica:
                return (
                    "switchover complete: the server is a replica now"
                    if tried
                    else "no switchover needed: the server is a replica"
                )
            skipped = tried | request.excluded
            best = next((replica for replica in self.candidates(state) if replica.at not in skipped), None)
            if best is None or time.monotonic() > request.deadline - self._MIN_ATTEMPT_S:
                return (
                    "switchover failed: no replica was promoted"
                    if tried
                    else "switchover skipped: no replica is in sync"
                )
            tried.add(best.at)
            self._switch_to(best, request)
        return f"switchover skipped: the server is {state.phase}"

    def candidates(self, state: ServerState) -> list[ListedReplica]:
        """Return the online replicas of the local server, best candidate first."""
        return best_first(state.online_replicas, lambda replica: Candidate(None, replica.offset))

    @abstractmethod
    def _switch_to(self, replica: ListedReplica, request: SwitchoverRequest) -> None:
        """Start a switchover to one replica, and wait until it ends or the deadline passes. Errors are logged."""


class GroupSwitchover(ShutdownSwitchover):
    """A switchover within a replication group. The manual mode uses it directly, and the Sentinel mode extends it."""

    def __init__(self, local: LocalMember, group: ReplicationGroup) -> None:
        super().__init__(local)
        self._group = group

    def candidates(self, state: ServerState) -> list[ListedReplica]:
        """Return only the replicas that are members, best first. Any server can attach itself with `REPLICAOF`."""
        member_at = self._group.desired.member_at
        members = (replica for replica in state.online_replicas if member_at(replica.at.host))
        return best_first(members, lambda replica: Candidate(member_at(replica.at.host), replica.offset))

    def _switch_to(self, replica: ListedReplica, request: SwitchoverRequest) -> None:
        group = self._group
        replicas = in_sync_replicas(self._monitor.state, group.desired.member_at, max_lag_s=MAX_FOLLOWER_LAG_S)
        if (target := group.desired.member_at(replica.at.host)) is not None:
            addresses = {member: one.at for member, one in {**replicas, target: replica}.items()}
            drive_switchover(
                self._local, group.connect_to, group.routing, target, addresses, request.deadline - time.monotonic()
            )


def drive_switchover(
    local: LocalMember,
    connect: Callable[[Member], ServerConnection],
    routing: Routing,
    target: Member,
    replicas: Mapping[Member, Address],
    catch_up_s: float,
    clock: Clock = CLOCK,
) -> bool:
    """Run `SwitchoverDriver` from the local server to `target`, one of the in-sync `replicas`. Errors are logged.

    Returns False only if the target certainly was not and will not be promoted.
    """
    own = local.environment.member
    links = {member: ServerLink(partial(connect, member)) for member in (own, *replicas)}
    driver = SwitchoverDriver(own, target, replicas[target], links, routing, clock)
    try:
        driver.run(catch_up_s)
    except ValkeyctlError as error:
        local.log.warning("switchover", f"switchover to {target} failed: {error.problem}")
    finally:
        for link in links.values():
            link.close()
    return driver.may_have_promoted
