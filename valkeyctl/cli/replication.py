"""Collection of the status of a replication group and its Sentinels."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from valkeyctl.cli.members import MemberOverview, SentinelOverview
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.pool import PATIENT_TIMEOUT_S
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ServerView
from valkeyctl.dataplane.sentinel.model import Sentinel, SentinelView
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.view import Absent, Role
from valkeyctl.kube.desired_state import DesiredState, Members
from valkeyctl.kube.discovery import Directory, SentinelDirectory
from valkeyctl.kube.pod_diagnosis import remarks, why_silent
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.replication import ReplicationObservation, look_at, side_of, watch_in_status
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus, recorded_primary


def look_with_a_kubeconfig(
    directory: Directory, declared: DesiredState, status: InstanceStatus | None, transport: str
) -> ReplicationObservation:
    """Observe a replication group once, using the summary of its desired state from the status ConfigMap.

    Raises SecretMissing, StatusNotBelieved, or another KubeError if a request fails.
    """
    api, namespace, instance = directory.api, directory.namespace, directory.instance
    credentials = read_credentials(api, namespace, declared.credentials, "status ConfigMap", instance=instance)
    spec = ReplicationSpec(
        instance,
        declared.replicas,
        formed=bool(status and status.formed),
        persistent=declared.persistent,
        empty=bool(status and status.empty),
    )
    watch = watch_in_status(declared.watch, namespace, instance)
    members = Members(namespace, instance, declared.replicas, declared.port)
    return look_at(
        spec,
        directory,
        dialer_for(transport, api, namespace, credentials),
        timeout_s=PATIENT_TIMEOUT_S,
        side=None if watch is None else side_of(watch, members, api, transport, credentials),
        by_lease=declared.automatic_failover_s is not None,
        recorded=recorded_primary(status),
    )


def servers_of(
    seen: ReplicationObservation, facts: Sequence[PodFacts], zones: Mapping[str, str]
) -> tuple[MemberOverview, ...]:
    """Return the table rows of the members, ordered by ordinal."""
    state = ReplicationState(seen.spec, seen.view)
    primary = decide_primary(state).primary
    by_member = {fact.member: fact for fact in facts}
    return tuple(_server(state, member, primary, by_member[member], zones) for member in seen.spec.members)


def _server(
    k: ReplicationState, member: Member, primary: ServerView | None, fact: PodFacts, zones: Mapping[str, str]
) -> MemberOverview:
    outcome, zone = k.view.outcomes.get(member), zones.get(fact.node, "")
    if not isinstance(outcome, ServerView):
        role = "absent" if fact.phase == "Absent" else "unreachable"
        return MemberOverview(fact.pod, role, node=fact.node, zone=zone, problem=why_silent(fact, outcome))
    replica = outcome.role is Role.REPLICA
    upstream = primary if replica and primary and k.upstream_of.get(member) == primary.member else None
    return MemberOverview(
        fact.pod,
        str(outcome.role),
        lag=None if upstream is None else max(upstream.history.offset - outcome.history.offset, 0),
        keys=outcome.keys,
        version=outcome.version,
        node=fact.node,
        zone=zone,
        problem="; ".join(_problems(k, outcome, primary, fact)),
    )


def _problems(k: ReplicationState, node: ServerView, primary: ServerView | None, fact: PodFacts) -> list[str]:
    problems = remarks(fact)
    if node.role is Role.PRIMARY and primary is not None and node is not primary:
        problems.append(f"a second primary beside {primary.member}")
    if node.role is Role.REPLICA:
        if primary is not None and k.upstream_of.get(node.member) != primary.member:
            problems.append(f"follows {node.upstream}")
        if node.link is not None and not node.link.up:
            problems.append("copies everything" if node.link.syncing else "its link is down")
    return problems


def facts_of_sentinels(seen: ReplicationObservation) -> list[PodFacts]:
    """Read the Pod state of the desired Sentinels. Returns [] if they have no known StatefulSet. Raises KubeError."""
    if seen.side is None or not isinstance(seen.side.directory, SentinelDirectory):
        return []
    facts = pod_facts(seen.side.directory, seen.side.spec.declared)
    # This instance's `pulumi up` does not replace the Pods of a shared Sentinel set, so do not report them as outdated.
    return facts if seen.side.watch.own else [replace(fact, outdated=False) for fact in facts]


def sentinels_of(
    seen: ReplicationObservation, facts: Sequence[PodFacts], zones: Mapping[str, str]
) -> tuple[SentinelOverview, ...]:
    """Return the table rows of the desired Sentinels, ordered by ordinal, or () if the group has none."""
    if seen.side is None or seen.watchers is None:
        return ()
    state = SentinelState(seen.side.spec, seen.watchers)
    by_member = {fact.member: fact for fact in facts}
    return tuple(
        _sentinel(state, sentinel, by_member.get(sentinel) or _unknown_pod(state, sentinel), zones)
        for sentinel in state.spec.declared
    )


def _unknown_pod(k: SentinelState, one: Sentinel) -> PodFacts:
    """Return placeholder facts for a Sentinel that is known only by address, which stands in for the Pod name."""
    outcome = k.view.outcomes.get(one)
    return PodFacts(
        one, str(one) if outcome is None or isinstance(outcome, Absent) else outcome.endpoint.pod, "Unknown"
    )


def _sentinel(k: SentinelState, one: Sentinel, fact: PodFacts, zones: Mapping[str, str]) -> SentinelOverview:
    outcome, zone = k.view.outcomes.get(one), zones.get(fact.node, "")
    if not isinstance(outcome, SentinelView):
        return SentinelOverview(fact.pod, node=fact.node, zone=zone, problem=why_silent(fact, outcome))
    monitored = outcome.monitored
    watched = k.member_at(monitored.address) if monitored else None
    problems = [
        *remarks(fact),
        *([] if monitored else ["doesn't monitor it"]),
        *(["calls the primary down"] if monitored and monitored.down else []),
        *(["fails over"] if monitored and monitored.failing_over else []),
        *([f"no quorum: {outcome.quorum_told}"] if monitored and not outcome.reaches_quorum else []),
        *(["doesn't act (TILT)"] if outcome.in_tilt else []),
    ]
    return SentinelOverview(
        fact.pod,
        str(watched or (monitored.address if monitored else "")),
        len(outcome.others),
        node=fact.node,
        zone=zone,
        version=outcome.version,
        problem="; ".join(problems),
    )
