"""Crashes of replication groups with volumes under write load, repaired without `pulumi up`.

Only in-flight writes may be lost, which happens if the primary's Pod returns long after the others. The write gap
has only a loose bound here; `bench/` measures it.
"""

import time

import pytest

from tests.e2e.harness.group_pair import deploy_group_pair
from tests.e2e.harness.replication import IN_FLIGHT, uids
from tests.e2e.harness.sandbox import Sandbox

# With `appendfsync always`, every acknowledged write is on the primary's volume.
VOLUMES = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}, "config": {"appendfsync": "always"}}
# Long enough for a failover in either mode.
FAILOVER_WAIT_S = 12


@pytest.mark.timeout(600)
def test_groups_recover_from_forced_deletion_of_all_pods(sandbox: Sandbox) -> None:
    groups = deploy_group_pair(sandbox, **VOLUMES)
    observed = groups.ready()
    groups.write(1000)
    with groups.writing(in_flight=IN_FLIGHT):
        time.sleep(2)
        for group in groups.instances:
            group.delete(observed[group.name].servers, grace_s=0)
        time.sleep(FAILOVER_WAIT_S)
        after = groups.healed()
    assert all(uids(after[name]).isdisjoint(uids(state)) for name, state in observed.items())
    groups.assert_nothing_lost()
