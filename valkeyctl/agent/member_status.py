"""`MemberStatus`: the role, epoch and replication offset that an agent reports to its peers."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property, lru_cache
from typing import TypeVar, cast

from valkeyctl.dataplane.candidates import Data, Kind
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import EMPTY, SlotSet
from valkeyctl.dataplane.view import Role

# ----------------------------------------------------------------------------------------------------------------------
# Type-checked access to JSON from peers, so that a wrong type fails during decoding rather than later.

_Value = TypeVar("_Value", str, int, bool)
_Number = TypeVar("_Number", int, float, bool)


class Fields:
    """A JSON object with typed accessors. Each raises ValueError for a value of the wrong type."""

    def __init__(self, told: object) -> None:
        if not isinstance(told, Mapping):
            raise ValueError("not a JSON object")  # noqa: TRY004 - invalid input, not a programming error
        self._values = cast(Mapping[str, object], told)

    def get(self, key: str, default: _Value) -> _Value:
        """Return the value of `key`, which must have the type of `default`, or `default` if the key is missing."""
        value = self._values.get(key, default)
        if type(value) is not type(default):
            raise ValueError(f"{key} has the wrong kind")
        return value

    def optional(self, key: str, kind: type[_Number]) -> _Number | None:
        """Return the value of `key`, or None if it is missing or null."""
        value = self._values.get(key)
        if value is None:
            return None
        if kind is float and type(value) is int:
            return kind(value)
        if type(value) is not kind:
            raise ValueError(f"{key} has the wrong kind")
        return value

    def inner(self, key: str) -> Fields:
        """Return the nested object under `key`, or an empty one if the key is missing."""
        return Fields(self._values.get(key, {}))

    def each(self, key: str) -> Iterator[Fields]:
        """Return the objects in the list under `key`."""
        values = self._values.get(key, [])
        if not isinstance(values, list):
            raise ValueError(f"{key} has the wrong kind")  # noqa: TRY004 - invalid input, not a programming error
        return (Fields(value) for value in cast(list[object], values))


def text_of(member: Member | None) -> str:
    """Return a member's name, or "" for None."""
    return "" if member is None else str(member)


def member_of_text(text: str) -> Member:
    """Parse a member name such as `s0-1`. Raises ValueError."""
    match = re.fullmatch(r"s(\d{1,9})-(\d{1,9})", text)
    if match is None:
        raise ValueError("not the name of a member")
    return Member(int(match[1]), int(match[2]))


def member_or_none(text: str) -> Member | None:
    """Parse a member name, or return None for "". Raises ValueError."""
    return member_of_text(text) if text else None


# ----------------------------------------------------------------------------------------------------------------------
# The status of a member, and its JSON encoding.


class Server(StrEnum):
    """The state of a member's server process."""

    DOWN = "down"
    """No process is running, or the process is frozen. Only `held` guarantees that none is running."""
    LOADING = "loading"
    """A process is starting, loading its dataset, or has not responded yet."""
    UP = "up"
    """The server responds to commands."""


@dataclass(frozen=True)
class Owner:
    """A node that owns slots, according to the reporter's node table. `member` is None for an unknown host name."""

    node_id: str
    member: Member | None
    config_epoch: int
    slots: SlotSet


@dataclass(frozen=True)
class Follower:
    """Another replica in the reporter's shard, according to the reporter's node table."""

    node_id: str
    member: Member | None
    primary_id: str


@dataclass(frozen=True)
class MemberStatus:
    """Role, epoch and replication offset that an agent reports to its peers, even while its server is down.

    The cluster fields come from the running server, or from `nodes.conf` while the server is down. The defaults
    describe a new node, so an agent that cannot read its disk must not report them.

    Attributes:
        held: A guarantee that no server of this member runs or will run until the agent permits it, so a replica can
            take over without creating a second primary. True from the moment the server is seen down until a start is
            permitted, whether or not a start was requested.
        node_id: The cluster node ID, or "" if the member has no node table yet.
        primary_id: The node ID of the member's primary, or "" for a primary.
        importing: The slots that are being migrated key by key to this node or its primary.
        synced: For a replica, whether its link was up, with no full sync in progress, when its primary exited. It stays
            True if the link broke because the primary died, and becomes False if the primary kept running or may have.
            None if not observed, as when the server started while its primary was down. The exit of the member's own
            server does not change it.
        owners: All other nodes that own slots, and the member's primary even if it owns none.
        followers: The other replicas in the member's shard.
        knows_asker: Whether the running server has the requesting node in its node table. None if no server runs, the
            server could not be polled in time, or the request had no node ID.
    """

    member: Member
    server: Server = Server.DOWN
    held: bool = False
    node_id: str = ""
    role: Role = Role.PRIMARY
    primary_id: str = ""
    slots: SlotSet = EMPTY
    importing: SlotSet = EMPTY
    config_epoch: int = 0
    current_epoch: int = 0
    data: Data = field(default_factory=Data)
    synced: bool | None = None
    owners: tuple[Owner, ...] = ()
    followers: tuple[Follower, ...] = ()
    knows_asker: bool | None = None

    @property
    def running(self) -> bool:
        """Return whether a server process is loading or serving."""
        return self.server is not Server.DOWN

    @property
    def entrusted(self) -> bool:
        """Return whether the shard may hold keys that no other shard has: it owns slots or is importing some."""
        return bool(self.slots or self.importing)

    @cached_property
    def claims(self) -> tuple[Owner, ...]:
        """Return all slot owners known to this member, including itself."""
        own = (Owner(self.node_id, self.member, self.config_epoch, self.slots),) if self.slots else ()
        return own + self.owners

    def encode(self) -> bytes:
        """Serialize the status as JSON. Equal statuses give equal bytes."""
        return self._encoded

    @cached_property
    def _encoded(self) -> bytes:
        # Cached, because one status is sent to many peers at once.
        fields: dict[str, object] = {
            "member": str(self.member),
            "server": self.server,
            "held": self.held,
            "node_id": self.node_id,
            "role": self.role,
            "primary_id": self.primary_id,
            "slots": str(self.slots),
            "importing": str(self.importing),
            "config_epoch": self.config_epoch,
            "current_epoch": self.current_epoch,
            "data": {
                "kind": self.data.kind,
                "replication_id": self.data.replication_id,
                "offset": self.data.offset,
                "written_at": self.data.written_at,
            },
            "synced": self.synced,
            "knows_asker": self.knows_asker,
            "owners": [
                {
                    "node_id": owner.node_id,
                    "member": text_of(owner.member),
                    "config_epoch": owner.config_epoch,
                    "slots": str(owner.slots),
                }
                for owner in self.owners
            ],
            "followers": [
                {"node_id": follower.node_id, "member": text_of(follower.member), "primary_id": follower.primary_id}
                for follower in self.followers
            ],
        }
        return json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, text: bytes) -> MemberStatus:
        """Parse a status from JSON. Unknown keys are ignored, and missing keys get their defaults.

        Raises ValueError if the input is not a valid status (InvalidSlots for a malformed slot set).
        """
        fields = Fields(json.loads(text))
        data = fields.inner("data")
        return cls(
            member=member_of_text(fields.get("member", "")),
            server=Server(fields.get("server", Server.DOWN.value)),
            held=fields.get("held", False),
            node_id=fields.get("node_id", ""),
            role=Role(fields.get("role", Role.PRIMARY.value)),
            primary_id=fields.get("primary_id", ""),
            slots=SlotSet.parse(fields.get("slots", "")),
            importing=SlotSet.parse(fields.get("importing", "")),
            config_epoch=fields.get("config_epoch", 0),
            current_epoch=fields.get("current_epoch", 0),
            data=Data(
                kind=Kind(data.get("kind", Kind.NOTHING.value)),
                replication_id=data.get("replication_id", ""),
                offset=data.optional("offset", int),
                written_at=data.optional("written_at", float),
            ),
            synced=fields.optional("synced", bool),
            knows_asker=fields.optional("knows_asker", bool),
            owners=tuple(
                _parse_owner(
                    owner.get("node_id", ""),
                    owner.get("member", ""),
                    owner.get("config_epoch", 0),
                    owner.get("slots", ""),
                )
                for owner in fields.each("owners")
            ),
            followers=tuple(
                Follower(
                    node_id=follower.get("node_id", ""),
                    member=member_or_none(follower.get("member", "")),
                    primary_id=follower.get("primary_id", ""),
                )
                for follower in fields.each("followers")
            ),
        )


# All peers report the same owners. With 128 shards, parsing 127 x 127 entries without a cache takes longer than a
# status stays valid, so the startup gate could never decide in time.
@lru_cache(maxsize=1 << 9)
def _parse_owner(node_id: str, member: str, config_epoch: int, slots: str) -> Owner:
    return Owner(node_id, member_or_none(member), config_epoch, SlotSet.parse(slots))
