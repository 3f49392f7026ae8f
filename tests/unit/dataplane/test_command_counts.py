"""Whether a server that counts expiry as a change, as Valkey 9.2 does, has been written."""

import pytest

from tests.unit.dataplane.info_counters import counters
from valkeyctl.dataplane.command_counts import has_changed_by_write


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        pytest.param(counters(changes=5, keys=3, fields=2, get=9, eval=1), False, id="expiry and reads"),
        pytest.param(counters(changes=5, keys=5, **{"cluster|slots": 1}), False, id="expiry and a cluster client"),
        pytest.param(counters(changes=5, keys=5) | {"cmdstat_set": "calls=0,rejected_calls=7"}, False, id="rejected"),
        pytest.param(counters(set=1), False, id="a write that changed nothing"),
        pytest.param(counters(changes=5, keys=5, set=1), True, id="a write beside a key that expired on access"),
        pytest.param(counters(changes=5, keys=5, blpop=1), True, id="a pop"),
        pytest.param(counters(changes=5, keys=5, **{"json.set": 1}), True, id="an unknown command"),
        pytest.param(counters(changes=6, keys=5), True, id="a change without a command"),
        pytest.param(counters(changes=5, keys=5, polls=1), True, id="reset statistics"),
        pytest.param(counters(saves=1, set=1), True, id="a write before a save"),
        pytest.param(counters(changes=1, keys=5, version="9.1.5"), True, id="an older version"),
    ],
)
def test_expiry_is_no_write_and_hides_none(after, expected):
    assert has_changed_by_write(counters(polls=1), after) is expected
