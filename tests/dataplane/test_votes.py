"""Votes that don't arrive: a server asks the other primaries once, and writes wait for what they say."""

from __future__ import annotations

import time

from tests.dataplane import scenes
from tests.dataplane.follower import writing
from tests.dataplane.servers import Fleet
from valkeyctl.dataplane.cluster.apply import apply
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.steps import Switchover

SPEC = scenes.spec_of(3, 1, node_timeout_ms=5000, formed=True)


def test_a_handover_whose_request_for_votes_is_lost_is_asked_for_again_at_once(line: str) -> None:
    """A server that hears a node on another connection closes the one that it had: what is under way there is lost."""
    with Fleet(SPEC, line, {"cluster-node-timeout": "5000"}) as fleet:
        scenes.run_fresh(fleet)
        for shard in range(3):
            heir, primary = Member(shard, 1), Member(shard, 0)
            voters = [str(fleet.ask(Member(other, 0), "CLUSTER", "MYID")) for other in range(3) if other != shard]
            with writing(fleet) as written:
                for voter in voters:
                    fleet.ask(heir, "DEBUG", "CLUSTERLINK", "KILL", "to", voter)
                began = time.monotonic()
                apply(Switchover(heir, primary), fleet.directory(), fleet.dialer)
                took_s = time.monotonic() - began
                assert fleet.ask(heir, "ROLE")[0] == "master"
            assert written.errors == []
            # The server alone gives up after 5 s, for which it holds back all writes.
            assert took_s < 2
            assert written.gap_s < 2
