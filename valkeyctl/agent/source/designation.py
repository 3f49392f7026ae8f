"""The choice of the member that replicates the source. Pure.

Each agent decides for itself, without a Lease. Two designated replicas are harmless: both are read-only copies of the
same stream, and a reconcile attaches one to the other.
"""

from __future__ import annotations

from collections.abc import Mapping

from valkeyctl.agent.status.member import MemberStatus
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind


def designated_replica(me: MemberStatus, peers: Mapping[Member, MemberStatus], *, all_known: bool) -> Member | None:
    """Return the member that the local server, whose link is down or silent, must replicate.

    That is the local member if it must attach to the source, and None if it must wait for another one to do so.
    `all_known` is whether all peers have responded, or have had the time to.
    """
    running = [status for status in peers.values() if status.running and not status.stopping]
    if any(status.is_primary for status in (me, *peers.values())):
        return None
    # An agent of release 0.1 does not report `is_designated`.
    attached = [one for one in (me, *running) if one.is_designated or (one.linked and one.upstream is None)]
    if attached:
        return max(
            attached, key=lambda one: (one.linked, one.data.kind is not DataKind.NONE, -one.member.ordinal)
        ).member
    if me.stopping or (me.data.kind is DataKind.NONE and not all_known):
        return None
    # The member with the most data has the best chance of a partial resynchronization, and serves the reads meanwhile.
    rivals = (one for one in running if not (one.linked and one.upstream == me.member))
    return me.member if all(_rank(me) > _rank(one) for one in rivals) else None


def _rank(status: MemberStatus) -> tuple[bool, int, int]:
    return status.data.kind is not DataKind.NONE, status.data.offset or 0, -status.member.ordinal
