"""The plan of the update as `Preflight` foresees it, and the checks of its temporary replicas.

Functions are read-only, and raise KubeError.
"""

from dataclasses import replace
from functools import cache

from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.operations.check.network.tls import check_certificates
from valkeyctl.operations.check.persistence.volumes import replaced_claims
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.props import ExtraCopyMode
from valkeyctl.operations.observe.instance import observe_pods
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.observe.temporary_replicas import read_temporary_replicas
from valkeyctl.operations.plan.model import AddTemporaryReplicas, UpdatePlan
from valkeyctl.operations.plan.update import plan_update
from valkeyctl.operations.steps.rollout.temporary_replicas import NoRoomError, refuse_retained_claims


@cache
def foreseen_plan(change: Change) -> UpdatePlan:
    """Return the plan of the update, without its slot migration. All steps of one call get the same result."""
    new = change.new
    status = new.read_status()
    pods = observe_pods(
        new,
        new.discovery,
        PendingWrites(new.workload_revision, claims=replaced_claims(change)),
        temporary_replicas=read_temporary_replicas(new.api, new, new.replicas, status),
        formed=status is not None and status.formed,
    )
    return plan_update(new, pods.state)


def required_temporary_replicas(change: Change) -> int:
    """Return how many temporary replicas each shard must have. Sends no request if the spec allows none."""
    new = change.as_pause
    may_require = new.may_add_replica or new.extra_copy is ExtraCopyMode.REQUIRED
    return foreseen_plan(change).temporary_replicas.required if may_require and not new.paused else 0


def first_replicas(change: Change) -> list[Member]:
    """Return the members that the update will add to shards without a replica."""
    stages = foreseen_plan(change).stages if required_temporary_replicas(change) else ()
    return [
        member
        for stage in stages
        if isinstance(stage, AddTemporaryReplicas)
        for member in stage.members
        if member.ordinal == 1
    ]


def check_obstacles(change: Change) -> None:
    """Raise ChangeRefusedError or NoRoomError if the temporary replicas that the plan requires could not run."""
    old = change.old
    new = change.new
    if not required_temporary_replicas(change):
        return
    if new.extra_copy is ExtraCopyMode.REQUIRED and (obstacle := foreseen_plan(change).temporary_replicas.obstacle):
        raise NoRoomError.because(obstacle)
    if not (members := first_replicas(change)):
        return
    claims = read_claims(new.api, new.namespace) if old.storage.size or new.storage.size else {}
    # The PVC of a replica that this update removes is not stale.
    names = {claim_name(pod_name(new.instance, member)) for member in members} - {claim.name for claim in old.claims}
    refuse_retained_claims(names, claims, new.namespace)
    if new.tls and new.tls.is_provided:
        hosts = tuple(name.replace("-0.", "-1.", 1) for name in new.tls.members)
        check_certificates(change, replace(new.tls, members=hosts, services=()))
