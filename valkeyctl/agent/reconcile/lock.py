"""Acquisition and release of the reconcile Lease by an agent."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, TypeVar

from valkeyctl.agent.reconcile.outcome import Declared, End, ReconcileResult, why_not
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.errors import Interrupted
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_cluster_state import DeclaredState, read_declared
from valkeyctl.kube.errors import ApiNotFound
from valkeyctl.kube.lock import AgentTurn, Lease, ensure_lease

if TYPE_CHECKING:
    from valkeyctl.dataplane.client import Dialer

# Whose turn it is: the agent's way to the instance's Lease, and back.
#
# Light but for what speaks to the API server: what heals is imported once the Lease is held. So an instance that is
# just being made, whose agents all see that something is off while `up` is at it, costs them next to nothing.

API_PATIENCE_S = 2.0


State = TypeVar("State", bound=Declared)


@dataclass(frozen=True)
class Held(Generic[State]):
    """What a turn works with while the Lease is held.

    `declared` reads what is declared now, `missing_since` is as for `converge`, `dialer` how to get to servers
    (None: to their addresses, with the password that the own server takes).
    """

    runtime: Runtime
    api: Api
    lease: Lease
    declared: Callable[[], State | None]
    missing_since: Mapping[Member, float]
    dialer: Dialer | None = None


@dataclass(frozen=True)
class Duty(Generic[State]):
    """What turns are about: how what is declared is read (API, namespace, instance), and how it is brought about.

    `heal` raises Interrupted, where it was stopped, and the errors of the API, where nothing could be begun.
    """

    read: Callable[[Api, str, str], State | None]
    heal: Callable[[Held[State]], ReconcileResult]


def _heal_a_cluster(held: Held[DeclaredState]) -> ReconcileResult:
    from valkeyctl.agent.reconcile.heal import heal  # noqa: PLC0415 - heavy, see above

    return heal(
        held.runtime,
        held.api,
        held.lease,
        declared=held.declared,
        missing_since=held.missing_since,
        dialer=held.dialer,
    )


CLUSTER_DUTY = Duty(read_declared, _heal_a_cluster)


class ReconcileLock(Generic[State]):
    """Takes turns; knows from one to the next what it has seen of the Lease and what is declared."""

    def __init__(self, runtime: Runtime, api: Api, duty: Duty[State], *, dialer: Dialer | None = None) -> None:
        """`dialer` as for `heal`."""
        self._duty = duty
        self._runtime = runtime
        place = runtime.environment
        self._api = api.patient(API_PATIENCE_S)
        self._lease = AgentTurn(api, place.namespace, place.instance, pod=place.pod)
        self._dialer = dialer
        self.declared: State | None = None
        """What was declared when that was read last."""

    def take(self, *, after_others: bool, missing_since: Mapping[Member, float]) -> ReconcileResult:
        """Take the Lease if it is free, heal, tell, and give it back. Never waits for a holder.

        `after_others` as for the Lease, `missing_since` as for `converge`. Errors: those of the API, where nothing
        could be begun.
        """
        # Before the Lease: an instance that isn't declared yet, or any more, is left alone without a write.
        state = self._read_declared()
        if state is None or not state.may_heal:
            return ReconcileResult(why_not(state))
        if self._runtime.environment.member not in state.members:
            # Its shard is new and not declared yet, or leaving: what becomes of it is for `up`, or for the others.
            return ReconcileResult(End.LEAVING)
        lease = self._take_lease(state.owner, after_others=after_others)
        if lease is None:
            return ReconcileResult(End.HELD if self._lease.held_by_others else End.ATTENDED)
        try:
            return self._duty.heal(
                Held(self._runtime, self._api, lease, self._read_declared, missing_since, self._dialer)
            )
        except Interrupted as error:
            return ReconcileResult(End.STOPPED, error.what)
        finally:
            lease.release()

    def _take_lease(self, owner: str, *, after_others: bool) -> Lease | None:
        """As `AgentTurn.take`; a Lease that somebody has deleted is made anew first."""
        try:
            return self._lease.take(after_others=after_others)
        except ApiNotFound:
            place = self._runtime.environment
            ensure_lease(self._api, place.namespace, place.instance, owner, architecture=place.architecture)
            return self._lease.take(after_others=after_others)

    def _read_declared(self) -> State | None:
        place = self._runtime.environment
        self.declared = self._duty.read(self._api, place.namespace, place.instance)
        return self.declared
