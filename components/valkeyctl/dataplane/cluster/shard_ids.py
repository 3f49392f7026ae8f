"""The correction of shard IDs before a switchover, which avoids a hang of Valkey (ADR 17).

A node that has just joined can have a wrong shard ID for a replica of any shard, until it receives another message
from that replica. If the replica is promoted before that, the node can loop forever on the next message from a third
node of that shard.
"""

from __future__ import annotations

from dataclasses import replace

from valkeyctl.dataplane.cluster.membership import knows
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.cluster.steps import Action, Announce, ClusterSwitchover
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.view import View


class CandidateAnnouncer:
    """The filter that holds back a switchover until the other nodes have received a message from its candidate.

    `CLUSTER NODES` does not show shard IDs, so each candidate is announced once. Use one instance per reconcile.
    """

    def __init__(self) -> None:
        self._announced: set[ClusterSwitchover] = set()
        self._confirmed: set[ClusterSwitchover] = set()

    def filter_plan(self, view: View, planned: ClusterPlan) -> ClusterPlan:
        """Return the plan, with announcements or a wait in place of each switchover that is not safe yet.

        The wait is bounded: a node abandons an unanswered `CLUSTER MEET` after `cluster-node-timeout`.
        """
        if not isinstance(planned, Steps):
            return planned
        actions: list[Action] = []
        waits = list(planned.waits)
        for step in planned.actions:
            if not isinstance(step, ClusterSwitchover) or step in self._confirmed or not _has_third_node(view, step):
                actions.append(step)
            elif step not in self._announced:
                self._announced.add(step)
                actions += _announcements(view, step)
            elif _awaits_replies(view, step):
                waits.append(Wait(step.member, "the other nodes have received its announcement"))
            else:
                self._confirmed.add(step)
                actions.append(step)
        return replace(planned, actions=tuple(actions), waits=tuple(waits))


def _has_third_node(view: View, step: ClusterSwitchover) -> bool:
    """Return whether the primary has another replica than the candidate. Without one, no node can hang."""
    primary_id = view.nodes[step.primary].node_id
    return any(node.primary_id == primary_id for node in view.nodes.values() if node.member != step.member)


def _announcements(view: View, step: ClusterSwitchover) -> list[Announce]:
    """Return a `CLUSTER MEET` from the candidate to every node to which it has a healthy link."""
    candidate = view.nodes[step.member]
    return [Announce(step.member, member) for member, node in view.nodes.items() if knows(candidate, node)]


def _awaits_replies(view: View, step: ClusterSwitchover) -> bool:
    """Return whether the candidate lists a `handshake` node, as it does for each `CLUSTER MEET` until the reply."""
    return any(peer.handshake for peer in view.nodes[step.member].peers.values())
