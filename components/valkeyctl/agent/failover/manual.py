"""The manual failover mode: `pulumi up` or the leading agent chooses the primary.

A server starts writable only if it is the only member. Otherwise the reconciler promotes one after querying them all.
"""

from collections.abc import Sequence

from valkeyctl.agent.failover.base import FailoverMode, StartAs
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses
from valkeyctl.agent.timeouts import DelayStart
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind
from valkeyctl.kube.records.desired_state import CommonState

PEER_WAIT_S = 1.0
"""Seconds to wait for the peers' statuses. The wait is short because the primary can also be set after the start."""


def start_as(  # noqa: PLR0911  (one return per case)
    desired: CommonState | None, me: MemberStatus, peers: PeerStatuses, waited_s: float, *, was_replica: bool
) -> StartAs | DelayStart:
    """Decide how a server starts in manual mode. Pure.

    `was_replica` is whether this Pod's server was a replica when it was last observed.
    """
    primaries = sorted(member for member, status in peers.items() if status.is_primary)
    if primaries:
        names = " and ".join(map(str, primaries))
        if len(primaries) > 1:
            return StartAs(f"{names} are primaries, and the reconciler has not chosen one yet")
        return StartAs(f"{names} is the primary", primaries[0])
    if desired is None or not desired.formed:
        return StartAs("the first primary has not been chosen yet")
    if desired.members == (me.member,) and not was_replica:
        return _start_single_member(desired, me)
    upstreams = {status.upstream for status in peers.values() if status.linked and status.upstream is not None} - {
        me.member
    }
    if len(upstreams) == 1:
        return StartAs("other replicas are connected to it", upstreams.pop())
    silent = [str(member) for member in desired.members if member != me.member and member not in peers]
    if silent and waited_s < PEER_WAIT_S:
        return DelayStart(f"no status yet from {', '.join(silent)}", PEER_WAIT_S)
    return StartAs("no member reports a primary")


def _start_single_member(desired: CommonState, me: MemberStatus) -> StartAs:
    """Start the only member as the primary, unless its persistent volume has lost its data."""
    if desired.persistent and me.data.kind is DataKind.NONE:
        return StartAs("its volume is empty, but the instance was Ready before")
    return StartAs("it is the only member", writable=True)


class ManualMode(FailoverMode):
    """The `FailoverMode` without automatic failover."""

    is_automatic = False

    def start_as(self, me: MemberStatus, peers: PeerStatuses, waited_s: float) -> StartAs | DelayStart:
        """Apply the module's `start_as` to the current desired state."""
        was_replica = self._group.last_upstream is not None
        return start_as(self._group.desired.current, me, peers, waited_s, was_replica=was_replica)

    def possible_primaries(self) -> Sequence[Member]:
        """Return the member that the local server last replicated.

        If the server was the primary, return all other members, because this mode does not record a successor.
        """
        upstream = self._group.last_upstream
        return self._group.desired.others if upstream is None else [upstream]
