"""`PrimaryAssignment` in Lease failover mode, with real servers and simulated agents."""

from collections.abc import Iterator
from contextlib import suppress

import pytest
from valkey.exceptions import ConnectionError as ValkeyConnectionError

from tests.dataplane.background import Background
from tests.dataplane.replication_group import UNUSED_ADDRESS, Writer
from tests.dataplane.servers import PORT
from tests.integration.providers.replication_env import FIRST, SECOND, THIRD, GroupEnv, group_env
from tests.support.consent import new_code, printed_code
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import unschedulable
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.leases.primary import (
    CANDIDATES_ANNOTATION,
    SWITCHOVER_REQUEST_ANNOTATION,
    HolderIdentity,
    ensure_primary_lease,
    primary_lease_path,
    read_primary_lease,
    with_holder,
)
from valkeyctl.kube.records.status import read_status
from valkeyctl.operations.inputs.props import parse_inputs
from valkeyctl.operations.steps.primary import lease as lease_mode
from valkeyctl.operations.steps.primary.lease import vacate_stale_lease
from valkeyctl.operations.steps.progress import UpdateFailedError

LEASE = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions-primary"


class Agents(Background):
    """Simulated agents that promote the Lease holder and carry out switchover requests.

    If `usurper` is set, that member takes the Lease instead of the next switchover target, as if the holder had just
    died. If `target_unready` is set, the next switchover fails and the holder takes the Lease back.
    """

    def __init__(self, env: GroupEnv) -> None:
        super().__init__()
        self._env = env
        self._api = connect(env.fake.kubeconfig, None)
        self.promoted: list[Member] = []
        self.usurper: Member | None = None
        self.target_unready = False

    def _run(self) -> None:
        while not self._ending.wait(0.05):
            # The holder may have been killed a moment ago.
            with suppress(ValkeyConnectionError):
                self._step()

    def _step(self) -> None:
        lease = read_primary_lease(self._api, "valkey", "sessions")
        if lease is None or lease.holder is None:
            return
        holder, group = lease.holder.member, self._env.group
        if lease.data_loss_accepted_for == holder:
            taken = with_holder(lease, HolderIdentity(SECOND, "token"), candidates=group.spec.members)
            self._api.replace(primary_lease_path("valkey", "sessions"), taken)
            group.execute(SECOND, "REPLICAOF", "NO", "ONE")
            self.promoted.append(SECOND)
            return
        if holder not in group.directory():
            return
        if (
            group.replication_info(holder)["role"] == "slave"
            and group.replication_info(holder)["master_host"] == UNUSED_ADDRESS
        ):
            group.execute(holder, "REPLICAOF", "NO", "ONE")
            self.promoted.append(holder)
        if lease.switchover_target is not None and lease.switchover_target != holder:
            if self.target_unready:
                self.target_unready = False
                self._set_holder(HolderIdentity(lease.switchover_target, "token"), previous=lease.holder)
                self._set_holder(lease.holder)
                return
            target, self.usurper = self.usurper or lease.switchover_target, None
            group.await_listing(holder, target)
            group.execute(holder, "FAILOVER", "TO", group.servers[target].host, PORT)
            group.await_link(holder, to=target)
            for other in {FIRST, SECOND, THIRD} - {holder, target}:
                group.execute(other, "REPLICAOF", group.servers[target].host, PORT)
            self._set_holder(HolderIdentity(target, "token"))

    def _set_holder(self, identity: HolderIdentity, *, previous: HolderIdentity | None = None) -> None:
        """Write the Lease with another holder."""
        current = read_primary_lease(self._api, "valkey", "sessions")
        assert current is not None
        body = with_holder(current, identity, candidates=self._env.group.spec.members, previous_holder=previous)
        self._api.replace(primary_lease_path("valkey", "sessions"), body)


def ignore_leases(env: GroupEnv, *members: Member) -> None:
    """Give the Pods of `members` the template of an architecture without Lease failover."""
    for member in members:
        pod = env.fake.objects[f"/api/v1/namespaces/valkey/pods/sessions-{member}"]
        pod["spec"]["containers"] = [{"name": "server", "env": [{"name": "VALKEY_ARCHITECTURE", "value": "failover"}]}]


@pytest.fixture
def env(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Iterator[GroupEnv]:
    with group_env(fake, monkeypatch, 2) as created:
        created.more |= {"automatic_failover_s": 10.0}
        yield created


@pytest.mark.core
def test_first_holder_is_assigned_and_promoted_by_its_agent(env: GroupEnv) -> None:
    with Agents(env) as agents:
        outs = env.create()
    assert outs["phase"] == "Ready"
    assert agents.promoted == [FIRST]
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == "sessions-s0-0"
    assert env.endpoint_pods("rw") == ("sessions-s0-0",)
    assert not any("promote to primary" in line for line in env.applied_steps())
    assert env.changes() is False


@pytest.mark.core
def test_rollout_requests_switchover_from_holder(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
        env.sets.declare("r2")
        with Writer(env.group) as writer:
            writer.await_more()
            outs = env.update(workload_revision="r2")
            writer.await_more()
        assert outs["primary"] == "sessions-s0-1"
        assert writer.lost(SECOND) == []
        assert env.update(workload_revision="r2", primary_ordinal=2.0)["primary"] == "sessions-s0-2"
    assert set(env.sets.revisions().values()) == {"r2"}
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"].startswith("sessions-s0-2/")
    assert env.endpoint_pods("rw") == ("sessions-s0-2",)


def test_switchover_is_requested_again_after_holder_changes(env: GroupEnv) -> None:
    """A change of holder clears the switchover request."""
    with Agents(env) as agents:
        env.create()
        agents.usurper = THIRD
        assert env.update(primary_ordinal=1.0, timeout_s=30.0)["primary"] == "sessions-s0-1"
        assert agents.usurper is None
    assert env.group.replication_info(SECOND)["role"] == "master"


def test_failed_switchover_is_requested_again(env: GroupEnv) -> None:
    """A failed switchover clears the request although the holder is unchanged."""
    with Agents(env) as agents:
        env.create()
        agents.target_unready = True
        assert env.update(primary_ordinal=1.0, timeout_s=30.0)["primary"] == "sessions-s0-1"
        assert not agents.target_unready


def test_stale_switchover_request_is_removed(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
    annotations = env.fake.objects[LEASE]["metadata"]["annotations"]
    env.fake.objects[LEASE]["metadata"]["annotations"] = {**annotations, SWITCHOVER_REQUEST_ANNOTATION: "sessions-s0-2"}
    assert env.update()["primary"] == "sessions-s0-0"
    assert SWITCHOVER_REQUEST_ANNOTATION not in env.fake.objects[LEASE]["metadata"]["annotations"]


def test_update_promotes_no_replica_while_lease_is_held(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
    env.group.kill(FIRST)
    with pytest.raises(UpdateFailedError, match="a primary is elected"):
        env.update(timeout_s=2.0)
    assert {env.group.replication_info(member)["role"] for member in (SECOND, THIRD)} == {"slave"}


def test_lost_primary_with_newer_writes_requires_allow_data_loss(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replicas that were disconnected for long wait for the primary and do not take the Lease."""
    monkeypatch.setattr(lease_mode, "STALLED_LEASE_DURATIONS", 0.1)
    with Agents(env) as agents:
        env.create()
        env.group.kill(FIRST)
        with pytest.raises(UpdateFailedError, match=r"s0-0 may have unreplicated writes") as raised:
            env.update(timeout_s=5.0)
        assert agents.promoted == [FIRST]
        with pytest.raises(UpdateFailedError, match="s0-0: wait until it responds"):
            env.update(timeout_s=5.0, consent=printed_code(raised.value))
        assert agents.promoted == [FIRST, SECOND]
    assert env.group.replication_info(THIRD)["master_host"] == env.group.servers[SECOND].host


def test_sole_candidate_is_replaced_only_if_unscheduled_and_loss_allowed(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A sole candidate has no write deadline, so on an unreachable node it may still accept writes."""
    monkeypatch.setattr(lease_mode, "STALLED_LEASE_DURATIONS", 0.1)
    with Agents(env):
        env.create()
    lease, pod = env.fake.objects[LEASE], "/api/v1/namespaces/valkey/pods/sessions-s0-0"
    lease["metadata"]["annotations"] |= {CANDIDATES_ANNOTATION: "0"}
    env.group.kill(FIRST)

    def holder(*, allow_data_loss: bool) -> str:
        with pytest.raises(UpdateFailedError):
            env.update(timeout_s=4.0, consent=new_code() if allow_data_loss else "")
        return str(env.fake.objects[LEASE]["spec"]["holderIdentity"])

    assert holder(allow_data_loss=True) == "sessions-s0-0"
    env.fake.put(pod, unschedulable(0, 0, "no room"))
    assert holder(allow_data_loss=False) == "sessions-s0-0"
    assert holder(allow_data_loss=True) == ""


def test_unanswered_switchover_request_is_withdrawn_and_fails(env: GroupEnv, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease_mode, "SWITCHOVER_TIMEOUT_S", 1.0)
    with Agents(env):
        env.create()
    with pytest.raises(UpdateFailedError, match="switchover from s0-0 to s0-1 did not finish"):
        env.update(primary_ordinal=1.0)
    assert "valkeyctl/switchover-request" not in env.fake.objects[LEASE]["metadata"]["annotations"]


def test_primary_without_lease_support_is_switched_over_directly(env: GroupEnv) -> None:
    """An interrupted architecture change was reverted, and the primary's Pod has the other template.

    The Lease names it but is not renewed, so the update vacates the Lease.
    """
    with Agents(env):
        env.create()
    ignore_leases(env, FIRST)
    assert env.update(primary_ordinal=1.0)["primary"] == "sessions-s0-1"
    assert env.group.replication_info(SECOND)["role"] == "master"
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
        "vacant",
        "holder ignores Lease",
        "holder restarted empty",
        "sole candidate restarted empty",
    ],
)
def test_candidate_without_lease_support_is_promoted_directly(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch, holder: HolderIdentity | None, candidates: tuple[Member, ...]
) -> None:
    """The primary is lost during a change to Lease failover, while the replicas still have the old template."""
    monkeypatch.setattr(lease_mode, "STALLED_LEASE_DURATIONS", 0.1)
    env.create(automatic_failover_s=None)
    written = env.group.write(FIRST, "before")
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
    assert all(env.group.holds(member, written) for member in env.group.spec.members)


def test_unreachable_holder_with_volume_requires_allow_data_loss(
    env: GroupEnv, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also applies if the candidate's agent does not use the Lease."""
    monkeypatch.setattr(lease_mode, "STALLED_LEASE_DURATIONS", 0.1)
    env.more |= {"persistent": True}
    with Agents(env):
        env.create()
    ignore_leases(env, SECOND, THIRD)
    env.group.kill(FIRST)
    for allow_data_loss, holder in ((False, "sessions-s0-0"), (True, "")):
        with pytest.raises(UpdateFailedError):
            env.update(timeout_s=4.0, consent=new_code() if allow_data_loss else "")
        assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == holder


def test_stale_lease_does_not_block_switchover(env: GroupEnv) -> None:
    """After an interrupted architecture change, the Lease is not renewed and already names the target."""
    with Agents(env):
        env.create()
    env.group.await_listing(FIRST, SECOND)
    env.group.execute(FIRST, "FAILOVER", "TO", env.group.servers[SECOND].host, PORT)
    env.group.await_link(FIRST, to=SECOND)
    assert env.update(primary_ordinal=0.0, timeout_s=30.0)["primary"] == "sessions-s0-0"
    assert env.group.replication_info(FIRST)["role"] == "master"


def test_disabling_lease_failover_deletes_lease(env: GroupEnv) -> None:
    with Agents(env):
        env.create()
    assert LEASE in env.fake.objects
    assert env.update(automatic_failover_s=None)["phase"] == "Ready"
    assert LEASE not in env.fake.objects


def test_assigned_but_never_acquired_lease_is_vacated(env: GroupEnv) -> None:
    """The holder's agent ignores the Lease. Another agent would acquire it on expiry and create a second primary."""
    env.create(automatic_failover_s=None)
    api = connect(env.fake.kubeconfig, None)
    ensure_primary_lease(api, "valkey", "sessions", "acme/valkey/prod/sessions")
    lease = read_primary_lease(api, "valkey", "sessions")
    assert lease is not None
    env.fake.put(LEASE, with_holder(lease, HolderIdentity(FIRST), candidates=(FIRST, SECOND, THIRD)))
    before, desired = read_status(api, "valkey", "sessions"), parse_inputs(env.inputs())
    vacate_stale_lease(api, desired, before)
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == ""
    # A holder that has acquired the Lease keeps it.
    env.fake.put(LEASE, with_holder(lease, HolderIdentity(FIRST, "token"), candidates=(FIRST, SECOND, THIRD)))
    vacate_stale_lease(api, desired, before)
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == "sessions-s0-0/token"


def test_manual_promotion_survives_reenabling_lease_failover(env: GroupEnv) -> None:
    """The old Lease would return the role to the former primary, which has stale data."""
    with Agents(env):
        env.create()
        env.group.write(FIRST, "before")  # Replicas that have never received a write would wait for the primary.
    env.group.kill(FIRST)
    with pytest.raises(UpdateFailedError, match="s0-0"):
        env.update(automatic_failover_s=None, timeout_s=15.0)
    assert "master" in {env.group.replication_info(member)["role"] for member in (SECOND, THIRD)}
    assert env.fake.objects[LEASE]["spec"]["holderIdentity"] == ""
    # A promotion by an agent would leave the old holder in the Lease.
    env.fake.objects[LEASE]["spec"]["holderIdentity"] = "sessions-s0-0/token"
    with pytest.raises(UpdateFailedError, match="s0-0"):
        env.update(timeout_s=6.0)
    assert not env.fake.objects[LEASE]["spec"]["holderIdentity"].startswith("sessions-s0-0")
