"""The announcement of a candidate before a switchover."""

from dataclasses import replace

from tests.unit.dataplane.cluster.views import S00, S01, S10, S11, SPEC, absent, change_peers, formed
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.cluster.shard_ids import CandidateAnnouncer
from valkeyctl.dataplane.cluster.steps import Action, Announce, ClusterSwitchover
from valkeyctl.dataplane.reconcile.plan import Steps

TWO_REPLICAS = replace(SPEC, replicas=2)
SWITCHOVER: ClusterPlan = Steps[Action]((ClusterSwitchover(S01, S00),))


def test_switchover_waits_for_the_replies_of_all_reachable_nodes() -> None:
    view = absent(formed(TWO_REPLICAS).view(), S11)
    in_handshake = change_peers(view, view.nodes[S10].node_id, [S01], lambda peer: replace(peer, handshake=True))
    announcer = CandidateAnnouncer()

    others = [member for member in view.nodes if member != S01]
    assert announcer.filter_plan(view, SWITCHOVER) == Steps(tuple(Announce(S01, member) for member in others))
    waiting = announcer.filter_plan(in_handshake, SWITCHOVER)
    assert isinstance(waiting, Steps)
    assert (waiting.actions, [wait.member for wait in waiting.waits]) == ((), [S01])
    assert announcer.filter_plan(view, SWITCHOVER) == SWITCHOVER
    assert announcer.filter_plan(in_handshake, SWITCHOVER) == SWITCHOVER, "a retry does not wait again"


def test_shard_with_one_replica_switches_over_at_once() -> None:
    assert CandidateAnnouncer().filter_plan(formed().view(), SWITCHOVER) == SWITCHOVER
