"""`ReplicationMemberStatus` builders for the members of a replication group."""

from __future__ import annotations

from valkeyctl.agent.member_status import Server
from valkeyctl.agent.replication.member_status import ReplicationMemberStatus
from valkeyctl.dataplane.candidates import Data, Kind
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Role

ME, SECOND, THIRD = (Member(0, ordinal) for ordinal in range(3))
STREAM = "a" * 40


def down(member: Member = ME, data: Data | None = None) -> ReplicationMemberStatus:
    """Return the status of a member whose server is down and held at the startup gate."""
    return ReplicationMemberStatus(member, held=True, data=data or Data())


def replica(
    member: Member,
    *,
    offset: int = 1000,
    synced: bool | None = True,
    upstream: Member | None = ME,
    linked: bool = False,
) -> ReplicationMemberStatus:
    """Return the status of a running replica that has data from the primary."""
    data = Data(Kind.LIVE, STREAM, offset)
    return ReplicationMemberStatus(
        member, Server.UP, upstream=upstream, linked=linked, synced=synced, data=data, candidate=True
    )


def empty(member: Member) -> ReplicationMemberStatus:
    """Return the status of a running member with no data and no primary."""
    return ReplicationMemberStatus(member, Server.UP)


def primary(member: Member) -> ReplicationMemberStatus:
    """Return the status of the running primary."""
    return ReplicationMemberStatus(
        member, Server.UP, role=Role.PRIMARY, data=Data(Kind.LIVE, STREAM, 2000), established=True
    )


SNAPSHOT = Data(Kind.SNAPSHOT, STREAM, 500, 1.0)
LOG, FULL_LOG = Data(Kind.LOG, written_at=1.0), Data(Kind.FULL_LOG, written_at=1.0)
NOTHING = Data()
