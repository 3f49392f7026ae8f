"""Recovery of replication groups from a frozen primary and deleted Pods.

The write gap has only a loose bound here; `bench/` measures it.
"""

import time
from contextlib import ExitStack

import pytest

from tests.e2e.harness import pod_processes
from tests.e2e.harness.client import service
from tests.e2e.harness.group_pair import GroupPair
from tests.e2e.harness.pod_processes import AGENT, SERVER
from tests.e2e.harness.replication import RECOVERY_TIMEOUT_S, REPLICA, ReplicationGroup, uids
from tests.e2e.harness.writer import find_split_brain

pytestmark = [pytest.mark.xdist_group("replication_faults"), pytest.mark.timeout(900)]
# Long enough for a failover in either mode.
FAILOVER_WAIT_S = 20


@pytest.mark.parametrize("group", [REPLICA], indirect=True)
def test_frozen_server_and_agent_cause_no_split_brain(
    group: ReplicationGroup, frozen_processes: list[pod_processes.Process]
) -> None:
    """Check that Lease failover kills the old primary's server before its successor accepts writes."""
    before = group.ready()
    old_primary, addresses = before.primary, [server.ip for server in before.servers.values()]
    server = pod_processes.one(group.namespace, old_primary.pod, SERVER)
    with group.client.writing_directly(addresses) as direct_writes:
        time.sleep(3)
        frozen_processes += [pod_processes.one(group.namespace, old_primary.pod, each) for each in (AGENT, SERVER)]
        for process in frozen_processes:
            process.freeze()
        time.sleep(FAILOVER_WAIT_S)
        assert not server.alive, "the old primary is killed, so it cannot accept queued writes"
        for process in frozen_processes:
            process.thaw()
        observed = group.healed()
    assert observed.primary.pod != old_primary.pod
    assert find_split_brain([direct_writes]) == []
    accepted = [write.number for write in direct_writes.by_host[observed.primary.ip]]
    assert group.client.lost(service(group.rw), accepted) == []


def test_groups_reform_after_losing_all_pods(groups: GroupPair) -> None:
    # Without volumes the data is lost, but the instances must serve again.
    observed = groups.ready()
    with ExitStack() as stack:
        by_instance = [stack.enter_context(group.writing(max_gap_ms=None)) for group in groups.instances]
        time.sleep(2)
        for group in groups.instances:
            group.delete([*observed[group.name].servers, *observed[group.name].sentinels], grace_s=0)
        after = groups.healed()
    assert all(record.gap_ms < RECOVERY_TIMEOUT_S * 1000 for records in by_instance for record in records), by_instance
    for group in groups.instances:
        before, now = observed[group.name], after[group.name]
        assert uids(now).isdisjoint(uids(before))
        assert {pod: state.my_id for pod, state in now.sentinels.items()} == {
            pod: state.my_id for pod, state in before.sentinels.items()
        }
        for endpoint in group.endpoints:
            written = group.client.write(endpoint, 300)
            assert group.client.lost(endpoint, written) == []
    assert groups.stack.run("preview", "--expect-no-changes").changes() == {}
