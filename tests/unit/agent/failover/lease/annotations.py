"""Helpers that annotate the primary Lease, as `pulumi up` or an administrator does."""

from __future__ import annotations

from tests.unit.agent.failover.lease.world import World
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.leases.primary import SWITCHOVER_REQUEST_ANNOTATION


def request_switchover(world: World, member: Member) -> None:
    """Request a switchover to `member`."""
    annotate(world, SWITCHOVER_REQUEST_ANNOTATION, member)


def annotate(world: World, name: str, member: Member) -> None:
    """Set the annotation `name` to the Pod name of `member`, if the Lease exists."""
    if world.lease:
        annotations = {**world.lease["metadata"]["annotations"], name: f"t-{member}"}
        world.put({**world.lease, "metadata": {**world.lease["metadata"], "annotations": annotations}})
