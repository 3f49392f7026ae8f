"""Host cleanliness: a local cluster leaves nothing behind, even after a kill or an interruption."""

import pytest

from tests.e2e.platform.host import in_host_namespaces, kill, link, look, processes_of
from tests.e2e.platform.own import MOMENTS_S, Own, interrupt


def test_the_host_stays_as_it_is(own: Own) -> None:
    before = look()
    own.up()
    assert look() == before
    processes = processes_of(own.identity)
    assert len(processes) >= 22
    assert in_host_namespaces(processes) == []
    # The cluster's interface has only the routes that the kernel adds for its address.
    assert [route.split()[0] for route in link(own.device) if "proto kernel" not in route] == []
    assert len([route for route in link(own.device) if "/30" in route]) == 1
    own.down()
    assert look() == before
    assert link(own.device) == []
    assert own.remains() == []
    own.down()  # idempotent


def test_down_removes_what_was_killed(own: Own) -> None:
    before = look()
    own.up()
    kill(processes_of(own.identity))
    own.down()
    assert own.remains() == []
    assert look() == before


@pytest.mark.parametrize("after_s", MOMENTS_S)
def test_an_interrupted_up_is_removed_by_down(own: Own, after_s: float) -> None:
    before = look()
    interrupt(own.start("up"), after_s)
    own.down()
    assert own.remains() == []
    assert look() == before


def test_two_ups_at_once_make_one_cluster(own: Own) -> None:
    both = [own.start("up") for _ in range(2)]
    outputs = [process.communicate(timeout=240)[0] for process in both]
    assert [process.returncode for process in both] == [0, 0], outputs
    assert sum("waiting for it" in text for text in outputs) == 1, outputs
    assert sum("Starting the control plane" in text for text in outputs) == 1, outputs
