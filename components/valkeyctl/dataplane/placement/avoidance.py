"""The rule that keeps planned changes from putting a primary on a cordoned or suspect Kubernetes node. Pure."""

from collections.abc import Collection

from valkeyctl.dataplane.model import Member

AVOIDANCE_REMEDY = "Uncordon the node, or end its override with `valkeyctl override end`."


def is_avoided(target_node: str, primary_node: str, avoided: Collection[str]) -> bool:
    """Return whether a switchover would bring the primary role to an `avoided` node on which it is not already."""
    return target_node in avoided and target_node != primary_node


def describe_avoided(member: Member, node: str) -> str:
    """Return why `member` on `node` is not promoted."""
    return f"{member} is on node {node}, which is cordoned or has an override"
