"""The clients of a primary that gives up its role: their route, and their disconnection at its demotion (ADR 14)."""

from dataclasses import dataclass
from typing import Protocol, cast

from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.connection.pool import PooledServer
from valkeyctl.dataplane.model import Address, Endpoint, Member

MAX_FENCE_S = 5.0
"""Seconds after which a fenced primary counts as abandoned by its switchover, and is demoted."""


class Server(Protocol):
    """A connection to one server, from `pulumi up` or from an agent."""

    def call(self, *commands: Command) -> list[object]:
        """Send the commands as one pipeline, and return their replies. Never retries.

        Raises ReplyError or AccessDeniedError for an error reply. After an UnreachableError, the commands may have run.
        """
        ...


@dataclass(frozen=True)
class Participant:
    """A server or a Sentinel in a `PlannedSwitchover`. The other fields are those of its `Endpoint`."""

    ordinal: int
    pod: str
    host: str
    address: str
    port: int

    @staticmethod
    def of(endpoint: Endpoint) -> Participant:
        """Return the participant at `endpoint`."""
        return Participant(endpoint.member.ordinal, endpoint.pod, endpoint.host, endpoint.address, endpoint.port)

    def endpoint(self, kind: type[Member]) -> Endpoint:
        """Return the endpoint. `kind` is `Member` or `Sentinel`."""
        return Endpoint(kind(0, self.ordinal), self.pod, self.host, self.address, self.port)


@dataclass(frozen=True)
class PlannedSwitchover:
    """A switchover with the addresses of all participants, so that an agent can run it without any discovery.

    Attributes:
        listed_as: The target's address as the primary lists it in `INFO replication`.
        followers: The other replicas that are to follow the target.
        sentinels: The Sentinel that promotes the target, if any, and then the other healthy ones.
        name: The name under which they monitor the primary.
    """

    primary: Participant
    target: Participant
    listed_as: Address
    followers: tuple[Participant, ...] = ()
    sentinels: tuple[Participant, ...] = ()
    name: str = ""


class Routing:
    """The writer of the primary Service's endpoint. This base class is for servers without a Service."""

    def route_to(self, primary: Member, timeout_s: float, /) -> None:
        """Return once new connections should reach `primary`, or after about `timeout_s` seconds. Never raises."""

    def delegate(self, _planned: PlannedSwitchover, _primary: PooledServer, /) -> bool:
        """Let a process that is closer to the clients run the whole switchover, and return whether one has.

        Raises ValkeyctlError if its attempt has failed, or if the outcome is unknown.
        """
        return False


NO_ROUTING = Routing()


def transaction(server: Server, *commands: Command) -> list[object]:
    """Run the commands atomically, and return their replies. One that fails does not stop the others."""
    return cast("list[object]", server.call(("MULTI",), *commands, ("EXEC",))[-1])


def close_clients(server: Server, *then: Command) -> int:
    """Close the connections of all users but the system users, and return their number. Raises as `Server.call`.

    The commands in `then` follow in the same transaction, so no client can connect in between.
    """
    users = (line.split()[1] for line in cast("list[bytes]", server.call(("ACL", "LIST"))[0]))
    kills = [("CLIENT", "KILL", "USER", user) for user in users if not user.startswith(b"_")]
    return sum(count for count in transaction(server, *kills, *then)[: len(kills)] if isinstance(count, int))


def demote(server: Server, to: Address, *then: Command) -> None:
    """Make a primary a replica of `to`, even if it is fenced. Idempotent. Raises as `Server.call`.

    Its clients are closed first, because `REPLICAOF` replies UNBLOCKED to those that are blocked, and READONLY to
    those that are paused. The commands in `then` follow in the same transaction.
    """
    close_clients(server, ("FAILOVER", "ABORT"), ("REPLICAOF", to.host, to.port), *then)
