"""`MemberStatus` builders for the members of a replication group."""

from __future__ import annotations

from valkeyctl.agent.member_status import MemberStatus, Server
from valkeyctl.dataplane.candidates import Data, Kind
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Role

ME, SECOND, THIRD = (Member(0, ordinal) for ordinal in range(3))
STREAM = "a" * 40


def down(member: Member = ME, data: Data | None = None) -> MemberStatus:
    """Return the status of a member whose server is down and held at the startup gate."""
    return MemberStatus(member, held=True, data=data or Data(), role=Role.REPLICA)


def replica(
    member: Member,
    *,
    offset: int = 1000,
    synced: bool | None = True,
    upstream: Member | None = ME,
    linked: bool = False,
) -> MemberStatus:
    """Return the status of a running replica that has data from the primary."""
    data = Data(Kind.LIVE, STREAM, offset)
    return MemberStatus(
        member, Server.UP, upstream=upstream, linked=linked, synced=synced, data=data, candidate=True, role=Role.REPLICA
    )


def empty(member: Member) -> MemberStatus:
    """Return the status of a running member with no data and no primary."""
    return MemberStatus(member, Server.UP, role=Role.REPLICA)


def primary(member: Member) -> MemberStatus:
    """Return the status of the running primary."""
    return MemberStatus(member, Server.UP, role=Role.PRIMARY, data=Data(Kind.LIVE, STREAM, 2000), established=True)


SNAPSHOT = Data(Kind.SNAPSHOT, STREAM, 500, 1.0)
LOG, FULL_LOG = Data(Kind.LOG, written_at=1.0), Data(Kind.FULL_LOG, written_at=1.0)
NOTHING = Data()
