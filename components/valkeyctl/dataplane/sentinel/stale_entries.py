"""Removal of stale entries: Sentinels that are leaving or were replaced, and replicas that no longer exist.

An entry for a Sentinel that answers only with errors is also removed, so that it is rediscovered.

Only `SENTINEL RESET` removes entries. It removes all of them and aborts a failover that the Sentinel leads. It
therefore runs on one Sentinel at a time and only while everything is healthy. The next reset waits until that
Sentinel has rediscovered all its peers.
"""

from valkeyctl.dataplane.reconcile.plan import PlanBuilder
from valkeyctl.dataplane.sentinel.model import KnownReplica, KnownSentinel, Sentinel, SentinelView
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.sentinel.steps import Action, Remove, RemoveWrongPrimary, Reset

SILENT_MS = 7_000
"""Milliseconds without a hello message, sent every 2 s, after which a Sentinel no longer monitors the name."""


def release_leaving(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Remove the name from leaving Sentinels once the others are healthy, or if they monitor the wrong server."""
    for member in state.spec.leaving:
        view = state.view.sentinels.get(member)
        if view is None or view.monitored is None:
            continue
        blocker = _why_unsafe(state)
        if member in state.leaving_disagreeing:
            builder.add(RemoveWrongPrimary(member, state.spec.name))
        elif blocker or builder.actions:
            builder.symptom(member, f"it can be removed safely{f' ({blocker})' if blocker else ''}")
        else:
            builder.add(Remove(member, state.spec.name))


def prune(state: SentinelState, builder: PlanBuilder[Action]) -> None:
    """Reset at most one Sentinel that has entries for peers that are permanently gone."""
    stale = {member: names for member in state.agreeing if (names := stale_entries(state, state.sentinels[member]))}
    for member, names in stale.items():
        builder.symptom(member, f"it forgets {', '.join(names)}")
    ready = {member: names for member, names in stale.items() if has_removable_entries(state, state.sentinels[member])}
    if not ready or builder.actions:
        return
    for member, names in ready.items():
        if not _why_unsafe(state, skip=member):
            builder.add(Reset(member, state.spec.name, names))
            return


def stale_entries(state: SentinelState, view: SentinelView) -> tuple[str, ...]:
    """Return descriptions of a Sentinel's stale entries.

    These are Sentinels that are not in the spec or that reject it, and replicas that are neither in the spec nor
    connected to the primary.
    """
    sentinels = [f"Sentinel {other.address}" for other in _foreign_sentinels(state, view)]
    sentinels += [
        f"Sentinel {other.address}, which rejects its commands" for other in _rejecting_sentinels(state, view)
    ]
    return (*sentinels, *(f"replica {replica.address}" for replica in _foreign_replicas(state, view)))


def has_removable_entries(state: SentinelState, view: SentinelView) -> bool:
    """Return whether a reset would remove at least one stale entry rather than rediscover it.

    That holds for a peer that is silent or no longer monitors the name, for a Sentinel that rejects this one, and for
    an address that a member no longer announces. Sentinels treat the last as another replica, and after promoting the
    member would make it replicate itself.
    """
    run_ids = {server.run_id for server in state.servers.values()} - {""}
    if _rejecting_sentinels(state, view) or any(entry.run_id in run_ids for entry in _foreign_replicas(state, view)):
        return True
    released = {
        other.sentinel_id
        for member, other in state.view.sentinels.items()
        if member in state.spec.leaving and other.monitored is None
    }
    return any(
        other.hello_age_ms > SILENT_MS or other.sentinel_id in released for other in _foreign_sentinels(state, view)
    ) or any(replica.down for replica in _foreign_replicas(state, view))


def _foreign_sentinels(state: SentinelState, view: SentinelView) -> list[KnownSentinel]:
    if any(member not in state.sentinels and member.ordinal not in state.spec.ids for member in state.spec.members):
        return []  # any unknown ID may belong to the desired Sentinel that did not answer
    own_ids = {other.sentinel_id for other in state.sentinels.values()} | set(state.spec.ids.values())
    return [other for other in view.others if other.sentinel_id not in own_ids]


def _rejecting_sentinels(state: SentinelState, view: SentinelView) -> list[KnownSentinel]:
    own_ids = {other.sentinel_id for other in state.sentinels.values()}
    return [other for other in view.others if other.rejects and other.sentinel_id in own_ids]


def _foreign_replicas(state: SentinelState, view: SentinelView) -> list[KnownReplica]:
    followers = state.primary.replicas if state.primary else ()
    return [
        replica
        for replica in view.replicas
        if state.member_at(replica.address) is None and not any(f.at.is_same(replica.address) for f in followers)
    ]


def _why_unsafe(state: SentinelState, *, skip: Sentinel | None = None) -> str:
    """Return why a reset or removal is unsafe now, or "". `skip` is the Sentinel that is about to be reset."""
    silent = [
        *(m for m in state.spec.members if m not in state.sentinels),
        *(m for m in state.spec.servers if m not in state.servers),
    ]
    if silent:
        return f"{', '.join(map(str, silent))} must respond first"
    if len(state.agreeing) < state.spec.sentinels:
        return "all Sentinels must monitor the primary first"
    if any(not state.monitoring[m].is_healthy or state.sentinels[m].in_tilt for m in state.agreeing):
        return "all Sentinels must reach the primary first"
    # If stale Sentinel entries are what prevents a quorum, the reset is what restores it.
    if not all(view.reaches_quorum or _foreign_sentinels(state, view) for view in state.sentinels.values()):
        return "a quorum must be reachable first"
    if not all(state.is_in_sync(server) for server in state.servers.values() if server is not state.primary):
        return "all replicas must be in sync first"
    learning = [m for m in state.agreeing if m != skip and state.undiscovered(m)]
    return f"{', '.join(map(str, learning))} must rediscover all peers first" if learning else ""
