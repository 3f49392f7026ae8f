"""`valkeyctl replace`: deletes a member's Pod and PVC, and waits until its successor has copied the primary."""

from contextlib import suppress

import click

from valkeyctl.cli.roles.session import Session
from valkeyctl.dataplane.errors import BlockedError, ChangeRefusedError, UnreachableError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.wait import FAST_POLL_S, SLOW_POLL_S, Poll
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import with_added
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.pods.eviction import delete_pod
from valkeyctl.kube.pods.state import NODE_LOST, PodState
from valkeyctl.kube.pods.volumes import Claim, claim_name, create_claim, read_claims, successor_metadata
from valkeyctl.kube.records.desired_state import read_desired_state
from valkeyctl.kube.records.history import EntryKind
from valkeyctl.kube.records.overrides import read_overrides
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.plan.replacement import replacement_obstacle
from valkeyctl.operations.plan.rollout_model import ObservedInstance, copy_flaw
from valkeyctl.operations.plan.switchover import Move
lazy from valkeyctl.cli.roles.switchover import describe_move, require_current_agents, require_no_obstacle, run_move
lazy from valkeyctl.kube.pods.diagnosis import describe_pod_problems

SETTLE_TIMEOUT_S = 3.0
"""Seconds for which a refusal is checked again under the Lease, because a replica can lag for a moment."""
_BACKOFF = 1.01
"""The growth of the interval between two checks of the new Pod, whose full sync can take seconds or hours."""


def replace_member(session: Session, name: str, *, reason: str, timeout_s: int, yes: bool) -> None:
    """Run the command for the Pod `name`. Raises ValkeyctlError; ChangeRefusedError means that nothing was deleted."""
    member = session.member_of(name)
    pod = session.pods()[member]
    _require_replaceable(session, pod)
    instance = _require_safe(session, member, timeout_s=0.0)
    claim = _claim_of(session, pod)
    move = None
    steps = [f"delete Pod {pod.pod}" + (f" and PVC {claim.name}" if claim else "")]
    if instance.shards[member.shard].primary == member:
        planner = session.planner(instance)
        plan = planner.from_primaries([member.shard])
        require_no_obstacle(session, plan)
        require_current_agents(session)
        (move,) = plan.moves
        steps.insert(0, describe_move(planner, move))
    session.confirm(
        f"{session.name}: {', then '.join(steps)}. A new, empty Pod then copies the primary's data.", yes=yes
    )
    _discard(session, pod, claim, move, reason)
    successor = _await_successor(session, pod, claim, timeout_s)
    click.echo(f"{successor.pod} on node {successor.node} has the data again.")


def _require_replaceable(session: Session, pod: PodState) -> None:
    """Raise ChangeRefusedError unless deleting the Pod leads to a new one that rejoins its shard."""
    found = session.snapshot
    what = f"cannot replace {pod.pod}"
    if not pod.exists or not pod.workload:
        remedy = f"Run `{found.command('status')}` to see why."
        raise ChangeRefusedError(what, cause="the Pod or its workload does not exist", remedy=remedy)
    if pod.reason == NODE_LOST:
        raise ChangeRefusedError(
            what,
            cause=f"node {pod.node} is unreachable, so Kubernetes cannot stop the Pod",
            remedy=f"If the machine is off for good, run `kubectl delete node {pod.node}`, and then this command.",
        )
    is_held = read_overrides(found.api, found.namespace, found.instance).hold(found.api.now()) is not None
    if session.is_cluster and (is_held or not found.desired.heal):
        raise ChangeRefusedError(
            what,
            cause="the agents' repairs are off, so the new node would not join the cluster",
            remedy=f"End the hold with `{found.command('override end', 'hold')}`, or set `agent.heal: true`.",
        )


def _require_safe(session: Session, member: Member, *, timeout_s: float) -> ObservedInstance:
    """Return an observation in which `member` may be discarded. Raises ChangeRefusedError after `timeout_s` seconds."""
    found = session.found
    obstacle = ""
    for _ in Poll("another good copy", timeout_s, SLOW_POLL_S):
        instance = session.observe_elected()
        min_replicas = found.desired.min_replicas_to_write
        if not (obstacle := replacement_obstacle(instance, session.pods(), member, min_replicas=min_replicas)):
            return instance
        session.refresh()
    raise ChangeRefusedError(
        f"cannot replace {member}",
        where=found.instance,
        cause=obstacle,
        remedy=f"Run `{found.command('status')}`, and try again once the other members are healthy.",
    )


def _claim_of(session: Session, pod: PodState) -> Claim | None:
    if not pod.has_claim:
        return None
    return read_claims(session.snapshot.api, session.found.namespace).get(claim_name(pod.pod))


def _discard(session: Session, pod: PodState, claim: Claim | None, move: Move | None, reason: str) -> None:
    """Switch over if necessary, check again under the Lease, and delete the PVC and the Pod."""
    found = session.found
    member = pod.member
    with session.lease("replace") as lease:
        if move is not None:
            run_move(session, move, lease, f"to replace {member}")
        session.refresh()
        instance = _require_safe(session, member, timeout_s=SETTLE_TIMEOUT_S)
        if instance.shards[member.shard].primary == member or session.pods()[member].uid != pod.uid:
            raise ChangeRefusedError(
                f"{pod.pod} has been promoted or recreated meanwhile, so it was not deleted",
                remedy="Run the command again if it is still necessary.",
            )
        lease.check()
        # Otherwise the missing permission would leave a running Pod on a PVC that is being deleted.
        _require_pod_deletion(session, pod)
        # The PVC goes first, or the next Pod could mount it. Kubernetes keeps it until this Pod has stopped.
        if claim is not None:
            found.api.delete(claim.path, uid=claim.uid)
        delete_pod(found.api, found.namespace, pod.pod, uid=pod.uid)
        deleted = f"Pod {pod.pod} on node {pod.node or 'none'}" + (f" and PVC {claim.name}" if claim else "")
        session.record(EntryKind.REPLACEMENT, f"deleted {deleted}: {reason}")
    click.echo(f"Deleted {deleted}.")


def _require_pod_deletion(session: Session, pod: PodState) -> None:
    namespace = session.found.namespace
    if not session.found.api.is_allowed(verb="delete", resource="pods", namespace=namespace, name=pod.pod):
        raise ChangeRefusedError(
            f"cannot replace {pod.pod}",
            cause=f"{session.author} may not delete the Pod",
            remedy="Grant `delete` on Pods and PVCs with RBAC.",
        )


def _await_successor(session: Session, old: PodState, claim: Claim | None, timeout_s: int) -> PodState:
    """Return the new Pod once it is a good copy. The Lease is free meanwhile, because the agents attach that Pod."""
    member = old.member
    pod = old
    poll = Poll("the new Pod", timeout_s, FAST_POLL_S)
    for _ in poll:
        poll.interval_s = min(poll.interval_s * _BACKOFF, SLOW_POLL_S)
        with suppress(KubeError, UnreachableError):
            session.refresh()
            pod = session.pods()[member]
            if claim is not None and _renew_claim(session, claim):
                claim = None
            is_new = pod.exists and pod.uid != old.uid
            if is_new and pod.ready and copy_flaw(session.observe(), session.pods(), member) is None:
                if claim is not None:
                    session.output.warn(f"PVC {claim.name} lacks its size or annotations until the next `pulumi up`")
                return pod
            session.output.progress(f"waiting for {pod.pod} to {'copy the data' if is_new else 'be recreated'}")
    raise BlockedError(
        f"the new Pod of {member} did not get the data within {timeout_s} s",
        where=session.found.instance,
        cause="; ".join(describe_pod_problems([pod])),
        remedy=f"The replacement continues. Follow it with `{session.found.command('status', '--watch')}`.",
    )


def _renew_claim(session: Session, old: Claim) -> bool:
    """Give the successor of a PVC its metadata and size, and return whether that is done.

    The StatefulSet controller may create the PVC first. Its template has neither the metadata nor an expanded size.
    """
    found = session.found
    new = read_claims(session.snapshot.api, found.namespace).get(old.name)
    published = read_desired_state(session.snapshot.api, found.namespace, found.instance)
    metadata = with_added(successor_metadata(old), published.added_metadata if published else None)
    with suppress(KubeError):
        if new is None:
            create_claim(found.api, found.namespace, metadata, Storage(old.size, old.storage_class))
        elif new.uid != old.uid:
            # Kubernetes rejects a new size until the PVC is bound.
            size = max(new.size, old.size, key=quantity)
            found.api.merge(new.path, {"metadata": metadata, "spec": {"resources": {"requests": {"storage": size}}}})
            return True
    return False
