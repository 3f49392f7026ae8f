"""`PrimaryAssignment` with Lease failover: what `up` leaves to the agents, and what it waits for."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pytest
from valkey.exceptions import ConnectionError as ValkeyConnectionError

from tests.dataplane.background import Background
from tests.dataplane.replication_group import UNUSED_ADDRESS, Writer
from tests.dataplane.servers import PORT
from tests.integration.providers.replication_env import FIRST, SECOND, THIRD, GroupEnv, group_env
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import unschedulable
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import connect
from valkeyctl.kube.primary_lease import (
    CANDIDATES_ANNOTATION,
    SWITCHOVER_REQUEST_ANNOTATION,
    HolderIdentity,
    ensure_primary_lease,
    primary_lease_path,
    read_primary_lease,
    with_holder,
)
from valkeyctl.kube.status import read_status
from valkeyctl.operations import switchover
from valkeyctl.operations.progress import UpdateFailedError
from valkeyctl.operations.props import parse_inputs
from valkeyctl.operations.switchover import vacate_stale_lease

LEASE = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions-primary"


class Agents(Background):
    """What agents do by the Lease, as far as `up` goes by it: they promote who is appointed, and do as wished.

    `overtaking` takes the Lease in the place of who is wished for first, as where the holder dies in just that moment.
    `unready`: who is wished for isn't ready in time at first, and the holder takes the Lease back.
    """

    def __init__(self, env: GroupEnv) -> None:
        super().__init__()
        self._env = env
        self._api = connect(env.fake.kubeconfig, None)
        self.promoted: list[Member] = []
        self.overtaking: Member | None = None
        self.unready = False

    def _run(self) -> None:
        while not self._ending.wait(0.05):
            # The holder may have been killed a moment ago.
            with suppress(ValkeyConnectionError):
                self._turn()

    def _turn(self) -> None:
        lease = read_primary_lease(self._api, "valkey", "sessions")
        if lease is None or lease.holder is None:
            return
        holder, dataset = lease.holder.member, self._env.dataset
        if lease.data_loss_accepted_for == holder:
            taken = with_holder(lease, HolderIdentity(SECOND, "token"), candidates=dataset.spec.members)
            self._api.replace(primary_lease_path("valkey", "sessions"), taken)
            dataset.ask(SECOND, "REPLICAOF", "NO", "ONE")
            self.promoted.append(SECOND)
            return
        if holder not in dataset.directory():
            return
        if (
            dataset.replication_info(holder)["role"] == "slave"
            and dataset.replication_info(holder)["master_host"] == UNUSED_ADDRESS
        ):
            dataset.ask(holder, "REPLICAOF", "NO", "ONE")
            self.promoted.append(holder)
        if lease.switchover_target is not None and lease.switchover_target != holder:
            if self.unready:
                self.unready = False
                self._hold(HolderIdentity(lease.switchover_target, "token"), yielding=lease.holder)
                self._hold(lease.holder)
                return
            heir, self.overtaking = self.overtaking or lease.switchover_target, None
            dataset.await_listing(holder, heir)
            dataset.ask(holder, "FAILOVER", "TO", dataset.servers[heir].host, PORT)
            dataset.await_link(holder, to=heir)
            for other in {FIRST, SECOND, THIRD} - {holder, heir}:
                dataset.ask(other, "REPLICAOF", dataset.servers[heir].host, PORT)
            self._hold(HolderIdentity(heir, "token"))

    def _hold(self, seat: HolderIdentity, *, yielding: HolderIdentity | None = None) -> None:
        """Write the Lease with another holder."""
        now = read_primary_lease(self._api, "valkey", "sessions")
        assert now is not None
        body = with_holder(now, seat, candidates=self._env.dataset.spec.members, previous_holder=yielding)
        self._api.replace(primary_lease_path("valkey", "sessions"), body)


def ignore_leases(env: GroupEnv, *members: Member) -> None:
    """Their Pods are of the template of another architecture."""
    for member in members:
        pod = env.fake.objects[f"/api/v1/namespaces/valkey/pods/sessions-{member}"]
        pod["spec"]["containers"] = [{"name": "agent", "env": [{"name": "VALKEY_ARCHITECTURE", "value": "failover"}]}]


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as made:
        made.more |= {"automatic_failover_s": 10.0}
        yield made


@pytest.mark.core
def test_the_first_holder_is_appointed_and_promoted_by_its_agent(env: GroupEnv) -> None:
    with Agents(env) as agents:
        outs = env.create()
    assert outs["phase"] == "Ready"
    assert agents.promoted == [FIRST]
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == "sessions-s0-0"
    assert env.endpoint_pods("rw") == ("sessions-s0-0",)
    assert not any("promote to primary" in line for line in env.applied_steps())
    assert env.changes() is False


@pytest.mark.core
def test_a_roll_has_the_holder_hand_over(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
        env.sets.declare("r2")
        with Writer(env.dataset) as writer:
            writer.await_more()
            outs = env.update(workload_revision="r2")
            writer.await_more()
        assert outs["primary"] == "sessions-s0-1"
        assert writer.lost(SECOND) == []
        assert env.update(workload_revision="r2", primary_ordinal=2.0)["primary"] == "sessions-s0-2"
    assert set(env.sets.revisions().values()) == {"r2"}
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"].startswith("sessions-s0-2/")
    assert env.endpoint_pods("rw") == ("sessions-s0-2",)


def test_who_took_over_meanwhile_hands_on(env: GroupEnv) -> None:
    """A wish is gone with the holder that it was told."""
    with Agents(env) as agents:
        env.create()
        agents.overtaking = THIRD
        assert env.update(primary_ordinal=1.0, timeout_s=30.0)["primary"] == "sessions-s0-1"
        assert agents.overtaking is None
    assert env.dataset.replication_info(SECOND)["role"] == "master"


def test_a_handover_that_failed_is_wished_for_again(env: GroupEnv) -> None:
    """The wish is gone with it, and the holder is the one that was asked already."""
    with Agents(env) as agents:
        env.create()
        agents.unready = True
        assert env.update(primary_ordinal=1.0, timeout_s=30.0)["primary"] == "sessions-s0-1"
        assert not agents.unready


def test_a_wish_that_a_killed_run_left_is_taken_back(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
    notes = env.fake.objects[LEASE]["metadata"]["annotations"]
    env.fake.objects[LEASE]["metadata"]["annotations"] = {**notes, SWITCHOVER_REQUEST_ANNOTATION: "sessions-s0-2"}
    assert env.update()["primary"] == "sessions-s0-0"
    assert SWITCHOVER_REQUEST_ANNOTATION not in env.fake.objects[LEASE]["metadata"]["annotations"]


def test_nobody_is_promoted_past_the_holder(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
    env.dataset.kill(FIRST)
    with pytest.raises(UpdateFailedError, match="a primary is elected"):
        env.update(timeout_s=2.0)
    assert {env.dataset.replication_info(member)["role"] for member in (SECOND, THIRD)} == {"slave"}


def test_newer_writes_of_a_lost_primary_are_given_up_by_consent_alone(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replicas that were cut off for long wait for it: nobody takes the Lease."""
    monkeypatch.setattr(switchover, "STALLED_LEASE_DURATIONS", 0.1)
    with Agents(env) as agents:
        env.create()
        env.dataset.kill(FIRST)
        with pytest.raises(UpdateFailedError, match=r"s0-0 may have unreplicated writes.*`allowDataLoss: true`"):
            env.update(timeout_s=5.0)
        assert agents.promoted == [FIRST]
        with pytest.raises(UpdateFailedError, match="s0-0: wait until it responds"):
            env.update(timeout_s=5.0, allow_data_loss=True)
        assert agents.promoted == [FIRST, SECOND]
    assert env.dataset.replication_info(THIRD)["master_host"] == env.dataset.servers[SECOND].host


def test_an_only_candidate_is_replaced_by_consent_and_when_no_node_has_its_pod(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a lost node it may take writes for ever: nobody else may have the Lease."""
    monkeypatch.setattr(switchover, "STALLED_LEASE_DURATIONS", 0.1)
    with Agents(env):
        env.create()
    lease, pod = env.fake.objects[LEASE], "/api/v1/namespaces/valkey/pods/sessions-s0-0"
    lease["metadata"]["annotations"] |= {CANDIDATES_ANNOTATION: "0"}
    env.dataset.kill(FIRST)

    def holder(*, consent: bool) -> str:
        with pytest.raises(UpdateFailedError):
            env.update(timeout_s=4.0, allow_data_loss=consent)
        return str(env.fake.objects[LEASE]["spec"]["holderIdentity"])

    assert holder(consent=True) == "sessions-s0-0"
    env.fake.put(pod, unschedulable(0, 0, "no room"))
    assert holder(consent=False) == "sessions-s0-0"
    assert holder(consent=True) == ""


def test_a_wish_that_nobody_fulfils_is_taken_back_and_told(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(switchover, "SWITCHOVER_TIMEOUT_S", 1.0)
    with Agents(env):
        env.create()
    with pytest.raises(UpdateFailedError, match="switchover from s0-0 to s0-1 did not finish"):
        env.update(primary_ordinal=1.0)
    assert "valkeyctl/primary-wish" not in env.fake.objects[LEASE]["metadata"]["annotations"]


def test_a_primary_whose_agent_knows_no_lease_is_replaced_by_the_servers(env: GroupEnv) -> None:
    """Back to this architecture from a change that was interrupted: its Pod is of the other one's template. The Lease
    names it, as it was made the primary, and nobody keeps that: whoever comes next takes it anew.
    """
    with Agents(env):
        env.create()
    ignore_leases(env, FIRST)
    assert env.update(primary_ordinal=1.0)["primary"] == "sessions-s0-1"
    assert env.dataset.replication_info(SECOND)["role"] == "master"
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == ""


@pytest.mark.parametrize(
    ("holder", "candidates"),
    [
        (None, ()),
        (HolderIdentity(SECOND), (FIRST, SECOND, THIRD)),
        (HolderIdentity(FIRST, "token"), (FIRST, SECOND, THIRD)),
        (HolderIdentity(FIRST, "token"), (FIRST,)),
    ],
    ids=[
        "held by nobody",
        "held by one that ignores it",
        "held by one that came back empty",
        "held by an only candidate that came back empty",
    ],
)
def test_an_heir_whose_agent_knows_no_lease_is_promoted_here(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch, holder: HolderIdentity | None, candidates: tuple[Member, ...]
) -> None:
    """On the way to this architecture the primary is lost, while its replicas are of the former template still."""
    monkeypatch.setattr(switchover, "STALLED_LEASE_DURATIONS", 0.1)
    env.create(automatic_failover_s=None)
    written = env.dataset.write(FIRST, "before")
    ignore_leases(env, SECOND, THIRD)
    if holder is not None:
        api = connect(env.fake.kubeconfig, None)
        ensure_primary_lease(api, "valkey", "sessions", "acme/valkey/prod/sessions")
        lease = read_primary_lease(api, "valkey", "sessions")
        assert lease is not None
        body = with_holder(lease, holder, candidates=candidates)
        api.replace(primary_lease_path("valkey", "sessions"), body)
    env.sets.declare("r2")
    env.fake.remove("/api/v1/namespaces/valkey/pods/sessions-s0-0")
    outs = env.update(workload_revision="r2")
    assert outs["phase"] == "Ready"
    assert set(env.sets.revisions().values()) == {"r2"}
    assert all(env.dataset.holds(member, written) for member in env.dataset.spec.members)


def test_the_disk_of_a_silent_holder_is_given_up_by_consent_alone(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where the heir's agent knows no Lease."""
    monkeypatch.setattr(switchover, "STALLED_LEASE_DURATIONS", 0.1)
    env.more |= {"persistent": True}
    with Agents(env):
        env.create()
    ignore_leases(env, SECOND, THIRD)
    env.dataset.kill(FIRST)
    for consent, holder in ((False, "sessions-s0-0"), (True, "")):
        with pytest.raises(UpdateFailedError):
            env.update(timeout_s=4.0, allow_data_loss=consent)
        assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == holder


def test_a_lease_of_former_times_moves_no_role(env: GroupEnv) -> None:
    """Nobody has kept it since an interrupted change of the architecture, and it names whom the role is to go to."""
    with Agents(env):
        env.create()
    env.dataset.await_listing(FIRST, SECOND)
    env.dataset.ask(FIRST, "FAILOVER", "TO", env.dataset.servers[SECOND].host, PORT)
    env.dataset.await_link(FIRST, to=SECOND)
    assert env.update(primary_ordinal=0.0, timeout_s=30.0)["primary"] == "sessions-s0-0"
    assert env.dataset.replication_info(FIRST)["role"] == "master"


def test_without_it_the_lease_goes(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
    assert LEASE in env.fake.objects
    assert env.update(automatic_failover_s=None)["phase"] == "Ready"
    assert LEASE not in env.fake.objects


def test_a_holder_that_never_took_it_loses_it_before_it_decides_again(env: GroupEnv) -> None:
    """It was given to a primary whose agent ignores it. Nobody renews it, so another agent would have taken it, and
    made its own server a second primary.
    """
    env.create(automatic_failover_s=None)
    api = connect(env.fake.kubeconfig, None)
    ensure_primary_lease(api, "valkey", "sessions", "acme/valkey/prod/sessions")
    lease = read_primary_lease(api, "valkey", "sessions")
    assert lease is not None
    env.fake.put(LEASE, with_holder(lease, HolderIdentity(FIRST), candidates=(FIRST, SECOND, THIRD)))
    before, declaration = read_status(api, "valkey", "sessions"), parse_inputs(env.inputs())
    vacate_stale_lease(api, declaration, before)
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == ""
    # One that has taken it keeps it.
    env.fake.put(LEASE, with_holder(lease, HolderIdentity(FIRST, "token"), candidates=(FIRST, SECOND, THIRD)))
    vacate_stale_lease(api, declaration, before)
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == "sessions-s0-0/token"


def test_who_is_promoted_without_it_keeps_the_role_when_the_change_is_taken_back(env: GroupEnv) -> None:
    """The Lease would give it to the former primary, with what that had then."""
    with Agents(env):
        env.create()
    env.dataset.kill(FIRST)
    with pytest.raises(UpdateFailedError, match="s0-0"):
        env.update(automatic_failover_s=None, timeout_s=15.0)
    assert "master" in {env.dataset.replication_info(member)["role"] for member in (SECOND, THIRD)}
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == ""
    # Where an agent has promoted it, the Lease is as it was.
    env.fake.objects[LEASE]["spec"]["holderIdentity"] = "sessions-s0-0/token"
    with pytest.raises(UpdateFailedError, match="s0-0"):
        env.update(timeout_s=6.0)
    assert not env.fake.objects[LEASE]["spec"]["holderIdentity"].startswith("sessions-s0-0")
