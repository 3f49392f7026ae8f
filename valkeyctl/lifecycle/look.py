"""A short look at Valkey itself, for `diff` and `read`: bounded, and never an exception for what cannot be reached."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from valkeyctl.dataplane import Done, Endpoint, Member, Report, SlotSet, Steps, View, describe_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.fanout import fan_out
from valkeyctl.dataplane.knowledge import Knowledge
from valkeyctl.dataplane.links import Links
from valkeyctl.dataplane.model import MAX_SHARDS
from valkeyctl.dataplane.observe import observe
from valkeyctl.dataplane.plan import plan
from valkeyctl.dataplane.report import report
from valkeyctl.dataplane.room import Crowded, crowded
from valkeyctl.dataplane.rounds import PlanLine
from valkeyctl.dataplane.slots import EMPTY, union
from valkeyctl.dataplane.steps import HandOver
from valkeyctl.dataplane.upgrade import upgraded_first
from valkeyctl.dataplane.weigh import giving, weigh
from valkeyctl.dataplane.weight import Weight
from valkeyctl.kube.access import Api
from valkeyctl.kube.declared import DeclaredUnreadable, read_declared
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.status import read_status
from valkeyctl.kube.trouble import pod_conditions
from valkeyctl.lifecycle.forecast import forecast
from valkeyctl.lifecycle.props import Declaration, Place, uri_of
from valkeyctl.lifecycle.roles import with_roles
from valkeyctl.lifecycle.roll_steps import states
from valkeyctl.lifecycle.rolling import slots_come_last
from valkeyctl.lifecycle.session import Session, api_of, for_agents, open_session
from valkeyctl.lifecycle.sight import ANSWER_TIMEOUT_S, Sight, short, unreachable, what_is_at_stake
from valkeyctl.lifecycle.sizes import idle_shards

BRIEFLY_S = 5.0
LATELY_S = 60.0
"""How long an `up` may go by what the `diff` before it has counted: before slots move it is looked at once more."""
_fitting: dict[tuple[Place, tuple[SlotSet, ...]], tuple[float, Mapping[int, int]]] = {}


@dataclass(frozen=True)
class Seen(Sight):
    """`weight`: what the slots hold that are with another shard than declared; None where that wasn't asked, or can't
    be. `moved`: slots that have moved already. `crowded`: the shards that they don't fit into. `slots_last`: they move
    when all Pods are new. `report` is None where not even the API server could be asked.
    """

    report: Report | None = None
    weight: Weight | None = None
    moved: SlotSet = EMPTY
    crowded: tuple[Crowded, ...] = ()
    slots_last: bool = False


def look_briefly(declaration: Declaration, *, formed: bool, moving: SlotSet) -> Seen:
    """As `look`, where what is seen is only for telling: it is given up after `BRIEFLY_S`, however many are silent."""

    def late(_: None) -> Seen:
        return Seen(right=False, problem=f"not all members were heard within {BRIEFLY_S:g} s")

    seen = fan_out(
        (None,),
        lambda _: look(declaration, formed=formed, moving=moving),
        max_parallel=1,
        timeout_s=BRIEFLY_S,
        late=late,
    )
    return seen[None]


def look(
    declaration: Declaration,
    *,
    formed: bool = False,
    revision: str = "",
    moving: SlotSet | None = None,
    timeout_s: float = ANSWER_TIMEOUT_S,
) -> Seen:
    """Asks every member once, and those that have slots to give, what these hold, where `moving` isn't None.

    `formed` as for `run`. `revision`: the Pods' template that is declared. `moving`: the slots that the declared
    layout moves as against the former one. `timeout_s`: how long a member's answer is waited for, twice at most.
    """
    place = declaration.place
    try:
        status = read_status(api_of(place), place.namespace, place.instance)
        formed = formed or bool(status and status.formed)
        told = is_told(api_of(place), declaration, formed=formed)
        session = open_session(declaration, formed=formed)
        endpoints = session.directory()
        view = observe(session.spec, endpoints, session.dialer, timeout_s=timeout_s)
        facts = pod_facts(session.directory, session.spec.members)
        spec = with_roles(session, view, facts)
        weight, moved = (None, EMPTY) if moving is None else _weigh(session, view, endpoints, moving)
    except ValkeyctlError as error:
        return Seen(right=False, problem=str(error), outputs=unreachable(str(error)))
    pods = states(facts, revision=revision)
    outdated = any(pod.outdated for pod in pods.values())
    # A role that is elsewhere than declared is something to do, and nothing that an instance would lack.
    found = report(replace(spec, primaries={}), view)
    planned = plan(upgraded_first(spec, view, outdated=outdated), view)
    steps = planned.steps if isinstance(planned, Steps) else ()
    todo = tuple(PlanLine(step.describe()) for step in steps if not isinstance(step, HandOver))
    if not isinstance(planned, Steps | Done):
        todo = (PlanLine(f"{planned.reason}. {planned.remedy}", blocked=planned),)
    left: list[str] = []
    if isinstance(planned, Done) and spec.leaving:
        with suppress(ValkeyctlError):  # whoever reads must not fail for want of it: `destroy` would, too
            left = idle_shards(session.directory, Knowledge(spec, view), sure_after_s=0.0)
    todo = (*todo, *(PlanLine(f"{name}: stop its Pods; the shard isn't declared, and has left") for name in left))
    rolling = forecast(spec, view, pods)
    right = isinstance(planned, Done) and not outdated and not left
    k, keys = Knowledge(session.spec, view), weight.keys if weight else {}
    crowded_now = crowded(k, keys, {})
    # Servers are told the declared settings before slots move.
    crowded_then = crowded(k, keys, declaration.live_settings) if weight else ()
    if weight and not weight.unknown and not crowded_now and not crowded_then:
        _fitting[place, session.spec.layout] = time.monotonic(), keys
    # As `up` has it: memory that running servers don't have comes with their next Pods.
    awaits_memory = outdated and declaration.more_memory and bool(crowded_now)
    return Seen(
        right,
        todo,
        told,
        rolling=rolling,
        at_stake=what_is_at_stake(lambda consent: plan(replace(spec, accept_data_loss=consent), view)),
        outputs=outputs_of(session, found, facts),
        report=found,
        weight=weight,
        moved=moved,
        crowded=crowded_then,
        slots_last=awaits_memory or slots_come_last(spec, view, pods, declaration.version),
    )


def keys_that_fit(session: Session) -> Mapping[int, int] | None:
    """How many keys each slot has that is to move, where this process has just seen that all of them fit; else None."""
    seen_at, keys = _fitting.get((session.place, session.spec.layout), (float("-inf"), None))
    return keys if time.monotonic() - seen_at < LATELY_S else None


def _weigh(
    session: Session, view: View, endpoints: Mapping[Member, Endpoint], moving: SlotSet
) -> tuple[Weight, SlotSet]:
    """What the slots hold that have yet to move, and which of those that were to move have moved already."""
    k = Knowledge(session.spec, view)
    given, owned = giving(k), union(k.owned.values())
    with Links(session.dialer, timeout_s=ANSWER_TIMEOUT_S, max_parallel=MAX_SHARDS) as links:
        weight = weigh(links, given, endpoints)
    left = union(given.values())
    # Where slots are elsewhere than planned, others move than those: only their number tells how many have.
    done = ((moving & owned) - left).lowest(max(0, len(moving & owned) - len(left)))
    return replace(weight, unknown=weight.unknown | (moving - owned)), done


def is_told(api: Api, declaration: Declaration, *, formed: bool) -> bool:
    """Whether the agents have been told this declaration. Errors: those of the API."""
    place = declaration.place
    try:
        told = read_declared(api, place.namespace, place.instance)
    except DeclaredUnreadable:
        return False
    return told == for_agents(declaration, formed=formed)


def outputs_of(session: Session, found: Report, facts: Sequence[PodFacts]) -> dict[str, Any]:
    """What a report becomes in Pulumi's state: only what stays the same while nothing changes.

    No key, offset, time, or count: a drift check would be red for ever.
    """
    named = {"layout": describe_layout(found.layout)} if any(found.layout) else {}
    versions = {"server_version": found.server_version} if found.server_version else {}
    return {
        "phase": str(found.phase),
        "conditions": [short(one) for one in (*found.conditions, *pod_conditions(facts))],
        "primaries": dict(found.primaries),
        **place_outputs(session.declaration),
        **named,
        **versions,
    }


def place_outputs(declaration: Declaration) -> dict[str, Any]:
    """The outputs that say where the instance is, whatever runs of it."""
    host = f"{declaration.place.instance}.{declaration.place.namespace}.svc"
    return {
        "endpoints": {
            "host": host,
            "port": declaration.port,
            "uri": uri_of(host, declaration.port, declaration.credentials),
        },
        "secret_name": str((declaration.credentials or {}).get("secretName") or ""),
    }
