"""Crashes of replication groups with volumes under write load, repaired without `pulumi up`.

Only in-flight writes may be lost, which happens if the primary's Pod returns long after the others. The write gap
has only a loose bound here; `bench/` measures it.
"""

import time

import pytest

from tests.e2e.harness.both import make_both
from tests.e2e.harness.dataset import IN_FLIGHT, uids
from tests.e2e.harness.sandbox import Sandbox

# With `appendfsync always`, every acknowledged write is on the primary's volume.
VOLUMES = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}, "config": {"appendfsync": "always"}}
# Long enough for a failover in either mode.
WATCHED_S = 12


@pytest.mark.timeout(600)
def test_a_killed_primary_and_then_all_pods_at_once(sandbox: Sandbox) -> None:
    both = make_both(sandbox, **VOLUMES)
    observed = both.kill_primaries(both.ready(), WATCHED_S)
    both.assert_nothing_lost()

    with both.writing(in_flight=IN_FLIGHT):
        time.sleep(2)
        for dataset in both.each:
            dataset.delete(observed[dataset.name].servers, grace_s=0)
        time.sleep(WATCHED_S)
        after = both.healed()
    assert all(uids(after[name]).isdisjoint(uids(state)) for name, state in observed.items())
    both.assert_nothing_lost()
