"""What `up` and people write into the Lease for the arbiters."""

from __future__ import annotations

from tests.unit.agent.failover.lease.world import World
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.primary_lease import WISH_ANNOTATION


def wish(world: World, member: Member) -> None:
    """Have the role handed over to a member."""
    annotate(world, WISH_ANNOTATION, member)


def annotate(world: World, name: str, member: Member) -> None:
    """Name a member to the arbiters, where there is a Lease to write that into."""
    if world.lease:
        annotations = {**world.lease["metadata"]["annotations"], name: f"t-{member}"}
        world.put({**world.lease, "metadata": {**world.lease["metadata"], "annotations": annotations}})
