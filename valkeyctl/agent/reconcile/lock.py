"""Acquisition and release of the reconcile Lease by an agent.

The reconcile code is imported only once the Lease is held. That keeps the agents cheap while `pulumi up` creates an
instance, when all of them see problems and none gets the Lease.
"""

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

API_PATIENCE_S = 2.0


State = TypeVar("State", bound=Declared)


@dataclass(frozen=True)
class Held(Generic[State]):
    """The context of a reconcile that holds the Lease.

    Attributes:
        declared: Reads the current desired state.
        missing_since: The monotonic time since which each member has been unreachable (see `converge`).
        dialer: Connects to the servers. None connects directly, with the local server's password.
    """

    runtime: Runtime
    api: Api
    lease: Lease
    declared: Callable[[], State | None]
    missing_since: Mapping[Member, float]
    dialer: Dialer | None = None


@dataclass(frozen=True)
class Duty(Generic[State]):
    """The topology-specific functions of a reconcile.

    Attributes:
        read: Reads the desired state, given the API client, the namespace and the instance's name.
        heal: Reconciles. Raises Interrupted if canceled, and KubeError if the API server fails before it begins.
    """

    read: Callable[[Api, str, str], State | None]
    heal: Callable[[Held[State]], ReconcileResult]


def _reconcile_cluster(held: Held[DeclaredState]) -> ReconcileResult:
    from valkeyctl.agent.reconcile.heal import heal  # noqa: PLC0415 - slow import

    return heal(
        held.runtime,
        held.api,
        held.lease,
        declared=held.declared,
        missing_since=held.missing_since,
        dialer=held.dialer,
    )


CLUSTER_DUTY = Duty(read_declared, _reconcile_cluster)


class ReconcileLock(Generic[State]):
    """A runner of reconciles under the Lease. It remembers the Lease and the desired state between attempts."""

    def __init__(self, runtime: Runtime, api: Api, duty: Duty[State], *, dialer: Dialer | None = None) -> None:
        """Create the lock without acquiring it. `dialer` is as for `Held`."""
        self._duty = duty
        self._runtime = runtime
        env = runtime.environment
        self._api = api.patient(API_PATIENCE_S)
        self._lease = AgentTurn(api, env.namespace, env.instance, pod=env.pod)
        self._dialer = dialer
        self.declared: State | None = None
        """The desired state as it was last read."""

    def take(self, *, after_others: bool, missing_since: Mapping[Member, float]) -> ReconcileResult:
        """Acquire the Lease if it is free, reconcile, and release it. Never waits for another holder.

        `after_others` is as for `AgentTurn.take`, and `missing_since` as for `Held`. Raises KubeError if the API server
        fails before the reconcile begins.
        """
        # Check before acquiring the Lease, so that an instance without a desired state causes no write.
        state = self._read_declared()
        if state is None or not state.may_heal:
            return ReconcileResult(why_not(state))
        if self._runtime.environment.member not in state.members:
            # This member's shard is being added or removed. Leave it to `pulumi up` or the other agents.
            return ReconcileResult(End.LEAVING)
        lease = self._take_lease(state.owner, after_others=after_others)
        if lease is None:
            return ReconcileResult(End.HELD if self._lease.held_by_others else End.ATTENDED)
        try:
            return self._duty.heal(
                Held(self._runtime, self._api, lease, self._read_declared, missing_since, self._dialer)
            )
        except Interrupted as error:
            return ReconcileResult(End.STOPPED, error.problem)
        finally:
            lease.release()

    def _take_lease(self, owner: str, *, after_others: bool) -> Lease | None:
        """Call `AgentTurn.take`, and recreate the Lease if it was deleted."""
        try:
            return self._lease.take(after_others=after_others)
        except ApiNotFound:
            env = self._runtime.environment
            ensure_lease(self._api, env.namespace, env.instance, owner, architecture=env.architecture)
            return self._lease.take(after_others=after_others)

    def _read_declared(self) -> State | None:
        env = self._runtime.environment
        self.declared = self._duty.read(self._api, env.namespace, env.instance)
        return self.declared
