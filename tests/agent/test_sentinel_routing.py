"""Client routing in the `failover` topology: how quickly EndpointSlices and role labels follow the primary."""

from __future__ import annotations

import signal
import time

from tests.agent.group_pods import FIRST, INSTANCE, SECOND, GroupPods, eventually, seconds_until
from tests.agent.group_sentinels import mount_sentinel_secret, sentinel_group
from tests.agent.pods import NAMESPACE
from tests.core import each_version
from tests.dataplane.servers import PORT
from tests.timeouts import TIMEOUT_S
from valkeyctl.agent.reconcile.routing import ENDPOINTS_CHECK_S
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.endpointslices import pods_in, slice_path
from valkeyctl.kube.labels import primary_service_name

MAX_ROUTING_DELAY_S = 2.0
"""An agent polls its server twice per second, whereas a Sentinel polls roles every 10 s, or every second at best."""

RW = slice_path(NAMESPACE, primary_service_name(INSTANCE))


@each_version
def test_routing_follows_switchover_before_sentinels_notice(version: str) -> None:
    with sentinel_group(version) as (pods, sentinels):
        keys = pods.fill()
        pods.execute(FIRST, "FAILOVER", "TO", pods.pods[SECOND].host, PORT, "TIMEOUT", 5000)
        eventually(lambda: pods.primaries() == [SECOND], pods)
        assert seconds_until(lambda: pods.rw() == (pods.pods[SECOND].name,), pods) < MAX_ROUTING_DELAY_S
        assert seconds_until(lambda: _labeled(pods, SECOND), pods) < MAX_ROUTING_DELAY_S
        eventually(lambda: sentinels.agreed_primary() == SECOND and pods.settled(SECOND), pods, 90)
        assert pods.has_keys(FIRST, keys)


def test_routing_follows_failover_while_sentinels_use_old_password() -> None:
    """The Secret has changed, but no `pulumi up` has restarted the Sentinels with the new password yet."""
    with sentinel_group("9.1", down_after_ms=1000) as (pods, sentinels):
        keys = pods.fill()
        mount_sentinel_secret(pods, "changed")
        eventually(lambda: "added the new Sentinel password" in pods.pods[SECOND].log(), pods, 30)
        pods.kill_pod(FIRST)
        eventually(lambda: sentinels.agreed_primary() not in (FIRST, None), pods, TIMEOUT_S)
        assert seconds_until(pods.settled, pods, 30) < MAX_ROUTING_DELAY_S
        # The lost Pod's own agent cannot remove its primary label, so another agent must.
        assert seconds_until(lambda: _labeled(pods, pods.primaries()[0]), pods) < MAX_ROUTING_DELAY_S
        assert pods.has_keys(pods.primaries()[0], keys)


def test_replaced_primary_does_not_reclaim_endpoints_when_it_resumes() -> None:
    """The agent is frozen too, as on a stalled node, and for so long that its endpoint check is due on resume."""
    with sentinel_group("9.1") as (pods, sentinels):
        frozen = pods.pods[FIRST]
        assert frozen.agent is not None
        frozen.freeze_server()
        frozen.agent.send_signal(signal.SIGSTOP)
        started = time.monotonic()
        eventually(lambda: sentinels.agreed_primary() not in (FIRST, None) and pods.rw() != (frozen.name,), pods, 60)
        successor = pods.rw()
        time.sleep(max(0.0, started + ENDPOINTS_CHECK_S - time.monotonic()))
        before = pods.fake.now
        frozen.thaw_server()
        frozen.agent.send_signal(signal.SIGCONT)
        eventually(lambda: pods.info(FIRST)["role"] == "slave" and pods.settled(), pods, 60)
        assert {pods_in(item) for item in pods.fake.since(before, RW)} <= {successor}, pods.logs()


def _labeled(pods: GroupPods, primary: Member) -> bool:
    """Return whether all role labels are correct for `primary`. Asserts that at most one Pod is labeled primary."""
    roles = {member: pods.label(member) for member in pods.pods}
    assert list(roles.values()).count("primary") <= 1, roles
    return roles == {member: "primary" if member == primary else "replica" for member in roles}
