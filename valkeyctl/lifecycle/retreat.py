"""Before a shard gets fewer members: its primary's role moves to one that stays, while all of them still run."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.dataplane import Member, Progress
from valkeyctl.dataplane.converge import converge
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded, ValkeyctlError
from valkeyctl.dataplane.plan_roles import leaving_primaries, plan_retreat
from valkeyctl.kube.directory import Directory
from valkeyctl.kube.status import read_status
from valkeyctl.lifecycle.present import present, sizes_of
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.pulumi_compat import Engine
from valkeyctl.lifecycle.rollout import ONE_MORE_S
from valkeyctl.lifecycle.session import api_of, hold_for_up

WITHIN_S = 60.0
"""How long a member that stays may take to be in sync and take a role over. Then nothing is taken out."""
PATIENCE_S = 20.0


@dataclass(frozen=True)
class Retreating:
    """What is declared: so many replicas, and how to speak to the servers."""

    replicas: int
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None


def members_that_go(place: Place, replicas: int, *, patience_s: float = 0.0) -> Sequence[Member]:
    """The members beyond those declared that the StatefulSets of a formed instance still ask for.

    It is asked for on each run, so that an `up` that was killed between two StatefulSets is gone on with. Errors: those
    of the API.
    """
    api = api_of(place, patience_s=patience_s)
    status = read_status(api, place.namespace, place.instance)
    if status is None or not status.formed or status.destroying:
        return ()
    sizes = sizes_of(place, Directory(api, place.namespace, place.instance))
    return [Member(shard, ordinal) for shard, size in enumerate(sizes) for ordinal in range(1 + replicas, size)]


def roles_that_move(place: Place, declared: Retreating) -> list[str]:
    """A line for each primary that is to go, for a preview; nothing where that can't be told now."""
    with suppress(ValkeyctlError):
        found = present(place, port=declared.port, credentials=declared.credentials)
        if found is not None:
            owners = leaving_primaries(found.spec, found.look(), keep=1 + declared.replicas)
            return [f"move the role of {owner.member}, a primary, to a member that stays" for owner in owners]
    return []


def retreat(place: Place, declared: Retreating, engine: Engine, tell: Callable[[str], None]) -> None:
    """Returns when no primary is among the members that are to go. Idempotent.

    Under the instance's Lease. Errors: LeaseHeld; Blocked, where no member that stays can take a role over;
    Interrupted; those of the API.
    """
    found = present(place, port=declared.port, credentials=declared.credentials, patience_s=PATIENCE_S)
    if found is None:
        return
    keep = 1 + declared.replicas

    def progress(now: Progress) -> None:
        for step in now.new:
            engine.info(step.message)
        tell(now.text)

    with hold_for_up(found.api, place, engine, tell) as lease:
        # They move one after the other, and after a roll each shard may have its primary among those that go.
        moving = leaving_primaries(found.spec, found.look(), keep=keep)
        within_s = WITHIN_S + max(0, len(moving) - 1) * ONE_MORE_S

        def may_go_on() -> None:
            engine.require()
            lease.check()

        try:
            converge(
                found.spec,
                found.directory,
                found.dialer,
                deadline_s=within_s,
                progress=progress,
                may_go_on=may_go_on,
                decide=lambda spec, view: plan_retreat(spec, view, keep=keep),
            )
        except DeadlineExceeded as error:
            raise Blocked(
                f"replicas can't be taken out now, and none was: {error.pending}",
                where=place.instance,
                remedy=f"Bring the instance into order with its present replicas first, then declare "
                f"{declared.replicas}.",
            ) from error
