"""Which losses of contact make a primary demote itself, and how soon."""

from __future__ import annotations

from dataclasses import dataclass, field
from unittest.mock import Mock, patch

import pytest

from tests.unit.agent.fakes import FakePeers, fake_local
from tests.unit.agent.replication_statuses import SECOND, THIRD
from tests.unit.agent.sentinel_replies import quorum_from, reply
from valkeyctl.agent.failover.sentinel import isolation
from valkeyctl.agent.failover.sentinel.isolation import IsolationFence
from valkeyctl.agent.member_status import MemberStatus, PeerStatuses, ProcessState
from valkeyctl.agent.server.state import ServerPhase
from valkeyctl.dataplane.model import Member

MEMBERS = {"second": SECOND, "third": THIRD}


@dataclass
class Partition:
    """What a primary with two replicas still reaches. `responding` is the number of Sentinels, by second, repeated."""

    acknowledging: tuple[str, ...] = ()
    agents: PeerStatuses = field(default_factory=dict[Member, MemberStatus])
    responding: tuple[int, ...] = (0,)
    sentinels: int = 3
    quorum: int = 2
    down_after_ms: int = 5000
    formed: bool = True
    in_prestop: bool = False
    pod_sentinels: tuple[int, ...] = (0, 1, 2)
    third_syncs: range = range(0)

    def seconds_until_demotion(self) -> int | None:
        """Check once per simulated second, for a minute."""
        local = fake_local(connect=None, in_prestop=Mock(is_set=lambda: self.in_prestop))
        local.environment = Mock(sentinels=self.pod_sentinels)
        desired = Mock(
            current=Mock(formed=self.formed), has_source=False, others=(SECOND, THIRD), member_at=MEMBERS.get
        )
        spec = Mock(addresses=range(self.sentinels), quorum=self.quorum, down_after_ms=self.down_after_ms)
        sentinels = Mock(spec=["spec", "queried_since"])
        sentinels.spec = spec
        clock = Mock()
        fence = IsolationFence(local, Mock(desired=desired, peers=FakePeers(lambda: self.agents)), sentinels, clock)
        with patch.object(isolation, "demote") as demote, patch.object(isolation, "PodEvents"):
            for second in range(60):
                clock.now.return_value = second
                responding = self.responding[second % len(self.responding)]
                sentinels.queried_since.return_value = quorum_from(*[reply("me")] * responding)
                fence.check(local.monitor.set_phase(ServerPhase.SERVING, info=self._info(second)))
                if demote.called:
                    return second
        return None

    def _info(self, second: int) -> bytes:
        lines = ["role:master"]
        for number, host in enumerate(MEMBERS):
            lag_s = 0 if host in self.acknowledging else second
            state = "wait_bgsave" if host == "third" and second in self.third_syncs else "online"
            lines.append(f"slave{number}:ip={host},port=6379,state={state},offset=1,lag={lag_s}")
        return "\n".join(lines).encode()


LOST_AT_52_S = (3,) * 52 + (0,) * 8
CASES = {
    "alone": (Partition(), 5),
    "with a replica and a Sentinel": (Partition(("second",), responding=(1,)), 5),
    "a replica was promoted": (Partition(("second",), {THIRD: MemberStatus(THIRD, ProcessState.UP)}), 5),
    "slower Sentinels": (Partition(down_after_ms=30_000), 30),
    "faster Sentinels": (Partition(down_after_ms=1000), 5),
    "the replicas and one Sentinel are lost": (Partition(responding=(2,)), None),
    "only the Sentinels are lost": (Partition(("second", "third")), None),
    "a replica restarts without Sentinels": (Partition(("second",), {THIRD: MemberStatus(THIRD)}), None),
    "half of the Sentinels are no majority": (Partition(responding=(2,), sentinels=4), None),
    "the others are no quorum": (Partition(responding=(1,), quorum=3), None),
    "most queries time out": (Partition(responding=(0, 0, 3)), None),
    "a rollout to other Sentinels": (Partition(("second",), pod_sentinels=(7, 8, 9)), None),
    "a replica that cannot sync": (Partition(("second",), responding=LOST_AT_52_S, third_syncs=range(60)), None),
    "the same, and the other is lost": (Partition(responding=LOST_AT_52_S, third_syncs=range(60)), 55),
    "a recent full sync": (Partition(("second",), responding=LOST_AT_52_S, third_syncs=range(20, 60)), 55),
    "a completed full sync": (Partition(("second",), responding=LOST_AT_52_S, third_syncs=range(51)), 55),
    "a new instance": (Partition(formed=False), None),
    "the hook waits for a new replica": (Partition(in_prestop=True), None),
}


@pytest.mark.parametrize("case", CASES)
def test_primary_is_demoted_only_if_it_could_miss_a_failover(case: str) -> None:
    partition, expected_s = CASES[case]
    assert partition.seconds_until_demotion() == expected_s
