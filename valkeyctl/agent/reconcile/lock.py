"""One attempt to reconcile under the reconcile Lease, and its outcomes."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum

from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.agent.runtime import Runtime
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiNotFoundError
from valkeyctl.kube.leases.reconcile import AgentLock, Lease, ensure_lease
from valkeyctl.kube.records.desired_state import DesiredState, read_desired_state

SOURCE = "leader"


class Outcome(Enum):
    """The outcome of a reconcile attempt. The values are log messages."""

    UNCHANGED = "reconcile complete: the instance already matches the spec"
    HEALED = "reconcile complete: the instance matches the spec again"
    LEASE_HELD = "reconcile postponed: another process holds the Lease"
    ALREADY_HANDLED = "reconcile skipped: another process has already handled the problem"
    NO_DESIRED_STATE = "reconcile skipped: no desired state is published"
    DESTROYING = "reconcile skipped: the instance is being destroyed"
    DISABLED = "reconcile skipped: self-healing is disabled; run `pulumi up` to repair the instance"
    PAUSED = "reconcile skipped: the instance is paused or being paused"
    NOT_A_MEMBER = "reconcile skipped: this member is not in the spec"
    OUTDATED = "reconcile skipped: this Pod's failover mode differs from the spec; run `pulumi up` to replace it"
    INTERRUPTED = "reconcile interrupted"
    FAILED = "reconcile failed"

    @property
    def settled(self) -> bool:
        """Return whether this agent has nothing left to report: the instance is healthy, or not its responsibility."""
        return self not in (Outcome.LEASE_HELD, Outcome.INTERRUPTED, Outcome.FAILED)

    @property
    def needs_attention(self) -> bool:
        """Return whether a problem remains that no other process is known to handle."""
        return self in (Outcome.DISABLED, Outcome.OUTDATED, Outcome.FAILED)


@dataclass(frozen=True)
class ReconcileResult:
    """The outcome of a reconcile attempt, and its cause if the outcome does not imply one."""

    outcome: Outcome
    cause: str = ""

    def __str__(self) -> str:
        """Return a log message."""
        return f"{self.outcome.value}: {self.cause}" if self.cause else self.outcome.value


def skipped(state: DesiredState | None) -> ReconcileResult:
    """Return the result for a desired state that is missing or does not allow agents to reconcile."""
    if state is None:
        return ReconcileResult(Outcome.NO_DESIRED_STATE)
    return ReconcileResult(Outcome.PAUSED if state.paused else Outcome.DISABLED)


API_RETRY_TIMEOUT_S = 2.0


@dataclass(frozen=True)
class ReconcileContext:
    """The context of a reconcile that holds the Lease.

    Attributes:
        read_desired_state: Reads the current desired state from the API server.
        missing_since: The monotonic time since which each member has been unreachable.
    """

    runtime: Runtime
    api: Api
    lease: Lease
    read_desired_state: Callable[[], DesiredState | None]
    missing_since: Mapping[Member, float]


@dataclass(frozen=True)
class ReconcileHooks:
    """The topology-specific functions of the reconcile loop.

    Attributes:
        check_health: Checks a poll of the local server, given the members in the spec (empty if not known yet).
        heal: Reconciles. Raises ReconcileInterruptedError if canceled, and KubeError if the API server fails before it
            begins.
        labels_own_pod: Whether the loop maintains the Pod's role label. In a replication group, `routing` does.
        on_desired_state: Receives each desired state that is read from the API server. May raise KubeError.
    """

    check_health: Callable[[ServerState, tuple[Member, ...]], HealthResult]
    heal: Callable[[ReconcileContext], ReconcileResult]
    labels_own_pod: bool
    on_desired_state: Callable[[Api, DesiredState | None], None] = lambda _api, _state: None


class ReconcileLock:
    """A runner of reconciles under the Lease. It remembers the Lease and the desired state between attempts."""

    def __init__(self, runtime: Runtime, api: Api, hooks: ReconcileHooks) -> None:
        """Create the lock without acquiring it."""
        self._hooks = hooks
        self._runtime = runtime
        env = runtime.environment
        self._api = api.with_retries(API_RETRY_TIMEOUT_S)
        self._lease = AgentLock(api, env.namespace, env.instance, pod=env.pod)
        self.desired_state: DesiredState | None = None
        """The desired state as it was last read."""

    def try_reconcile(self, *, after_others: bool, missing_since: Mapping[Member, float]) -> ReconcileResult:
        """Acquire the Lease if it is free, reconcile, and release it. Never waits for another holder.

        `after_others` is as for `AgentLock.try_acquire`, and `missing_since` as for `ReconcileContext`. Raises
        KubeError if the API server fails before the reconcile begins.
        """
        # Check before acquiring the Lease, so that an instance without a desired state causes no write.
        state = self._read_desired_state()
        if state is None or not state.may_heal:
            return skipped(state)
        if self._runtime.environment.member not in state.members:
            # This member's shard is being added or removed. Leave it to `pulumi up` or the other agents.
            return ReconcileResult(Outcome.NOT_A_MEMBER)
        lease = self._acquire(state.owner, after_others=after_others)
        if lease is None:
            return ReconcileResult(Outcome.LEASE_HELD if self._lease.held_by_others else Outcome.ALREADY_HANDLED)
        try:
            return self._hooks.heal(
                ReconcileContext(self._runtime, self._api, lease, self._read_desired_state, missing_since)
            )
        except ReconcileInterruptedError as error:
            return ReconcileResult(Outcome.INTERRUPTED, error.problem)
        finally:
            lease.release()

    def _acquire(self, owner: str, *, after_others: bool) -> Lease | None:
        """Call `AgentLock.try_acquire`, and recreate the Lease if it was deleted."""
        try:
            return self._lease.try_acquire(after_others=after_others)
        except ApiNotFoundError:
            env = self._runtime.environment
            ensure_lease(self._api, env.namespace, env.instance, owner, architecture=env.architecture)
            return self._lease.try_acquire(after_others=after_others)

    def _read_desired_state(self) -> DesiredState | None:
        env = self._runtime.environment
        self.desired_state = read_desired_state(self._api, env.namespace, env.instance)
        self._hooks.on_desired_state(self._api, self.desired_state)
        return self.desired_state
