"""A builder for the observed state of one cluster node."""

from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.view import NodeView, Role


def node(member: Member, slots: str) -> NodeView:
    return NodeView(
        endpoint=Endpoint(member, f"i-{member}", "host", "10.0.0.1"),
        node_id=str(member),
        role=Role.PRIMARY if slots else Role.REPLICA,
        primary_id="",
        slots=SlotSet.parse(slots) if slots else SlotSet(),
        config_epoch=1,
        current_epoch=1,
        state_ok=True,
        version="9.1.2",
        keys=0,
        offset=0,
        replication_id="x",
    )
