"""Tests of the Sentinel rollout: one Pod at a time, and only while the others can still fail over."""

from typing import Any

import pytest

from tests.support.passwords import secret_object
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import pod
from tests.unit.operations.rollout_world import pod_of
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.errors import ConnectFailedError
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.sentinel.model import sentinel
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.plan.rollout_model import Await, Finished, Replace
from valkeyctl.operations.plan.sentinels import (
    Monitored,
    ObservedSentinels,
    PrimaryStatus,
    SentinelStep,
    plan_sentinel_rollout,
    unhealthy_names,
)
from valkeyctl.operations.steps.auth.pods import list_hashes, servers_using

THREE = tuple(sentinel(ordinal) for ordinal in range(3))
S0, S1, S2 = THREE


def next_step(*observed: Any, **options: Any) -> SentinelStep:
    return plan_sentinel_rollout(ObservedSentinels(*observed, **options))


def names(quorum_errors: dict[str, str], voters: int = 3) -> Monitored:
    return {name: PrimaryStatus(voters, quorum_error=error) for name, error in quorum_errors.items()}


HEALTHY = names({"a.orders": "", "b.carts": ""})


def pods(*outdated: Member, **more: PodState) -> dict[Member, PodState]:
    found: dict[Member, PodState] = {one: pod_of(one, outdated=one in outdated) for one in THREE}
    return {**found, **{state.member: state for state in more.values()}}


def reports(**overrides: Monitored | None) -> dict[Member, Monitored]:
    """Return the report of each Sentinel. `s1=None` means that Sentinel 1 does not respond."""
    every: dict[Member, Monitored | None] = dict.fromkeys(THREE, HEALTHY)
    every |= {sentinel(int(name[1:])): names for name, names in overrides.items()}
    return {one: names for one, names in every.items() if names is not None}


@pytest.mark.parametrize(
    ("states", "reported", "expected"),
    [
        (pods(), reports(), Finished()),
        (pods(), reports(s1=None), Await("waiting for sentinel-1 to respond")),
        (pods(S0, S1, S2), reports(), Replace((S2,))),
        (pods(S0, S1), reports(), Replace((S1,))),
        # An outdated Sentinel that runs but does not respond is replaced first.
        (pods(S0, S1, S2), reports(s0=None), Replace((S0,))),
        (pods(S0, S1), reports(s2=None), Await("waiting for sentinel-2 to respond")),
        (pods(S0), reports(s1=names({"a.orders": ""})), Await("waiting for sentinel-1 to monitor b.carts again")),
        (
            pods(S0),
            reports(s2=names({"a.orders": "NOQUORUM 1 usable", "b.carts": ""})),
            Await("waiting for sentinel-2 to report a.orders as healthy: NOQUORUM 1 usable"),
        ),
        # The report of the Sentinel that is about to be replaced is ignored.
        (pods(S0), reports(s0={}), Replace((S0,))),
        (pods(s1=pod_of(S1, outdated=True, server_running=False)), reports(s1=None), Replace((S1,), not_running=True)),
        (
            pods(S0, s2=pod_of(S2, outdated=True, terminating=True)),
            reports(s2=None),
            Await("waiting for sentinel-2 to respond"),
        ),
    ],
)
def test_next_step_follows_pod_states_and_sentinel_reports(
    states: dict[Member, PodState], reported: dict[Member, Monitored], expected: SentinelStep
) -> None:
    assert next_step(states, reported) == expected


def test_sentinels_that_monitor_nothing_are_replaced() -> None:
    assert next_step(pods(S0), reports(s0={}, s1={}, s2={})) == Replace((S0,))


def test_added_sentinels_need_not_monitor_primary_yet() -> None:
    """`PrimaryAssignment` configures added Sentinels after the rollout, so the rollout cannot wait for that."""
    five = (*THREE, sentinel(3), sentinel(4))
    states = {one: pod_of(one, outdated=one in THREE) for one in five}
    reported = {**reports(), sentinel(3): {}, sentinel(4): {}}
    assert next_step(states, reported) == Replace((S2,))
    assert not unhealthy_names(reported)
    # A replaced Sentinel has lost its configuration, and the quorum needs it.
    reported[S2] = {}
    waits = Await("waiting for sentinel-2 to monitor a.orders again")
    assert next_step({**states, S2: pod_of(S2)}, reported) == waits


def test_removed_sentinels_that_are_still_counted_do_not_block() -> None:
    """An instance of another program counts removed Sentinels until its own next update."""
    reported = dict.fromkeys(THREE, names({"a.orders": ""}, voters=5))
    assert next_step(pods(S0, S1, S2), reported) == Replace((S2,))


def test_unmonitored_name_blocks_rollout_until_ignored() -> None:
    """If agents do not reconcile, `PrimaryAssignment` configures all Sentinels after the rollout."""
    unmonitored = reports(s2={})
    assert next_step(pods(S0, S1), unmonitored) == Await("waiting for sentinel-2 to monitor a.orders again")
    assert unhealthy_names(unmonitored) == dict.fromkeys(("a.orders", "b.carts"), "not all Sentinels monitor it")
    assert next_step(pods(S0, S1), unmonitored, ignored_names=unhealthy_names(unmonitored)) == Replace((S1,))


def test_single_sentinel_is_replaced_without_waiting() -> None:
    assert next_step({S0: pod_of(S0, outdated=True)}, {S0: HEALTHY}) == Replace((S0,))


def test_sentinel_with_old_password_is_replaced_unconditionally() -> None:
    assert next_step(pods(), {}, THREE) == Replace((S2,))
    assert next_step(pods(s2=pod_of(S2, terminating=True)), {}, (S1, S2)) == Replace((S1,))
    assert next_step(pods(s2=pod_of(S2, terminating=True)), reports(s2=None), (S2,)) == Await(
        "waiting for sentinel-2 to respond"
    )


def test_down_primary_blocks_rollout_until_ignored() -> None:
    """The primary may belong to a paused instance, or crash until the same update fixes it."""
    down = {**HEALTHY, "a.orders": PrimaryStatus(3, down=True)}
    reported = reports(s0=down, s1=down, s2=HEALTHY)  # s2 has just started
    assert next_step(pods(S0, S1), reported) == Await(
        "waiting for sentinel-0 to report a.orders as healthy: the primary is down"
    )
    assert unhealthy_names(reported) == {"a.orders": "the primary is down"}
    assert next_step(pods(S0, S1), reported, ignored_names=unhealthy_names(reported)) == Replace((S1,))
    # A Sentinel without a volume forgets a paused instance, but must monitor the other instances again.
    unmonitored = reports(s0=down, s1=down, s2=names({"b.carts": ""}))
    assert next_step(pods(S0, S1), unmonitored, ignored_names=("a.orders",)) == Replace((S1,))
    assert next_step(pods(S0, S1), reports(s0=down, s1=down, s2={}), ignored_names=("a.orders",)) == Await(
        "waiting for sentinel-2 to monitor b.carts again"
    )
    assert not unhealthy_names(reports(s1=down)), "a single Sentinel may itself be partitioned"


MOUNTS: dict[str, Any] = {"volumes": [{"name": "sentinel", "secret": {"secretName": "shared-sentinel-system"}}]}


def test_monitored_servers_are_addressed_by_certificate_host_name(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise TLS verification fails, and Sentinels restart before the servers accept the new password."""
    monitored, other, not_running = pod(0), pod(0, 1), pod(0, 2, containerStatuses=[])
    for server in (monitored, not_running):
        server["spec"] |= MOUNTS
    for server in (monitored, other, not_running):
        fake.put(f"/api/v1/namespaces/valkey/pods/{server['metadata']['name']}", server)
    fake.put("/api/v1/namespaces/valkey/secrets/sessions-system", secret_object())
    dialed: list[tuple[str, str, str | None]] = []

    def refuse(endpoint: Endpoint, dialer: Dialer, _timeout_s: float) -> None:
        dialed.append((endpoint.host, endpoint.address, dialer.credentials.user))
        raise ConnectFailedError("refused")

    monkeypatch.setattr("valkeyctl.operations.steps.auth.pods.Client", refuse)
    api = connect(fake.kubeconfig, None)
    assert list(list_hashes(api, "direct", servers_using(api, "valkey", "shared-sentinel"))) == ["sessions-s0-0"]
    assert dialed == [("sessions-s0-0.sessions-headless.valkey.svc", "10.0.0.1", "_operator")]
