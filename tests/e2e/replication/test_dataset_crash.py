"""What strikes a dataset without a warning, while clients write: all is healed without `up`.

No write is lost, but those in flight where the primary's Pod comes back long after the others.

How long writes stop is measured in `bench/`; here it is only bounded loosely.
"""

import time

import pytest

from tests.e2e.harness.both import make_both
from tests.e2e.harness.dataset import IN_FLIGHT, uids
from tests.e2e.harness.sandbox import Sandbox

#: Whatever was acknowledged is on the primary's volume.
VOLUMES = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}, "config": {"appendfsync": "always"}}
#: Long enough for each way of failing over.
WATCHED_S = 12


@pytest.mark.timeout(600)
def test_a_killed_primary_and_then_all_pods_at_once(sandbox: Sandbox) -> None:
    both = make_both(sandbox, **VOLUMES)
    seen = both.kill_primaries(both.ready(), WATCHED_S)
    both.assert_nothing_lost()

    with both.writing(in_flight=IN_FLIGHT):
        time.sleep(2)
        for dataset in both.each:
            dataset.delete(seen[dataset.name].servers, grace_s=0)
        time.sleep(WATCHED_S)
        after = both.healed()
    assert all(uids(after[name]).isdisjoint(uids(one)) for name, one in seen.items())
    both.assert_nothing_lost()
