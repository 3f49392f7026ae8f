"""Whom clients are led to while somebody works on a dataset."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.dataplane.replication.test_plan_rules import SPEC, A, B, C, formed, promote_manually, unreachable
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.kube.client import Api
from valkeyctl.kube.endpointslices import ensure_endpoints, pods_in, slice_path
from valkeyctl.kube.replication import EndpointUpdater


def test_nobody_is_led_to_a_stray_because_the_primary_is_silent_for_a_moment(fake: FakeApi, api: Api) -> None:
    """What it took would be dropped as soon as the primary answers."""
    ensure_endpoints(api, "valkey", "t", "acme/valkey/prod/t", architecture="replica", family="IPv4")
    world, guide, spec = (
        formed(),
        EndpointUpdater(api, "valkey", "t", lambda _line: None),
        replace(SPEC, last_primary=0),
    )

    def writers_go_to() -> tuple[str, ...]:
        return pods_in(fake.objects[slice_path("valkey", "t-rw")])

    guide.update(spec, world.view())
    before = writers_go_to()
    assert before == (world.view().nodes[A].endpoint.pod,)
    promote_manually(world, B)
    world.current[C].upstream = B
    world.settle()
    view = world.view()
    guide.update(spec, unreachable(view, A, for_s=1.0))
    assert writers_go_to() == before
    guide.update(spec, unreachable(view, A))
    assert writers_go_to() == (view.nodes[B].endpoint.pod,)
