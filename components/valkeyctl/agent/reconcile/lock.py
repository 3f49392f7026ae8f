"""One attempt to reconcile under the reconcile Lease, and its outcomes."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from valkeyctl.agent.env import Environment
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.agent.reconcile.placement import PlacementCheck
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiNotFoundError, DesiredStateError
from valkeyctl.kube.leases.reconcile import AgentLock, Lease, ensure_lease
from valkeyctl.kube.records.desired_state import DesiredState, desired_state_path, parse_desired_state
from valkeyctl.kube.records.overrides import Override, parse_overrides
from valkeyctl.kube.records.status import InstanceStatus, read_status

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
    ON_HOLD = "reconcile postponed: the instance is on hold"
    NOT_A_MEMBER = "reconcile skipped: this member is not in the spec"
    OUTDATED = "reconcile skipped: this Pod's failover mode differs from the spec; run `pulumi up` to replace it"
    POSTPONED = "spreading the primaries postponed"
    INTERRUPTED = "reconcile interrupted"
    FAILED = "reconcile failed"

    @property
    def settled(self) -> bool:
        """Return whether this agent has nothing left to report: the instance is healthy, or not its responsibility."""
        return self not in (Outcome.LEASE_HELD, Outcome.ON_HOLD, Outcome.POSTPONED, Outcome.INTERRUPTED, Outcome.FAILED)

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


def skipped(state: DesiredState | None, hold: Override | None) -> ReconcileResult:
    """Return the result for a desired state that is missing or does not allow agents to reconcile, or a hold."""
    if state is None:
        return ReconcileResult(Outcome.NO_DESIRED_STATE)
    if hold is not None:
        return ReconcileResult(Outcome.ON_HOLD, str(hold))
    return ReconcileResult(Outcome.PAUSED if state.paused else Outcome.DISABLED)


API_RETRY_TIMEOUT_S = 2.0


@dataclass(frozen=True)
class ReconcileContext:
    """The context of a reconcile that holds the Lease.

    Attributes:
        missing_since: The monotonic time since which each member has been unreachable.
        placement: Set if the purpose is to check the placement of a healthy cluster, instead of a repair.
    """

    local: LocalMember
    peers: Peers
    worker: Worker
    api: Api
    lock: ReconcileLock
    lease: Lease
    missing_since: Mapping[Member, float]
    placement: PlacementCheck | None = None


class ReconcilePolicy(Protocol):
    """The topology-specific part of the reconcile loop.

    Attributes:
        labels_own_pod: Whether the loop maintains the Pod's role label. In a replication group, `routing` does.
    """

    labels_own_pod: bool

    def check_health(self, state: ServerState, members: tuple[Member, ...]) -> HealthResult:
        """Check a poll of the local server, given the members in the spec (empty if not known yet)."""
        ...

    def reconcile(self, context: ReconcileContext, state: DesiredState, status: InstanceStatus) -> ReconcileResult:
        """Reconcile the instance toward `state`. Raises as `heal.heal`."""
        ...

    def placement_needs_lease(self, api: Api, state: DesiredState, primaries: frozenset[Member]) -> bool:
        """Return whether a check of the placement of `primaries` has something to change. May raise KubeError."""
        del api, state, primaries
        return False

    def during_hold(self, local: LocalMember, state: DesiredState) -> None:
        """Repair what a failover depends on, without the Lease. May raise ValkeyctlError."""

    def on_desired_state(self, api: Api, state: DesiredState | None) -> None:
        """Handle a desired state that was read from the API server. May raise KubeError."""


class ReconcileLock:
    """A runner of reconciles under the Lease. It remembers the Lease and the desired state between attempts."""

    def __init__(self, local: LocalMember, peers: Peers, policy: ReconcilePolicy) -> None:
        """Create the lock without acquiring it. Raises KubeError."""
        self._local = local
        self._peers = peers
        self._policy = policy
        env = local.environment
        api = local.api()
        self._api = api.with_retries(API_RETRY_TIMEOUT_S)
        self._lease = AgentLock(api, env.namespace, env.instance, pod=env.pod)
        self.desired_state: DesiredState | None = None
        """The desired state as it was last read."""
        self.hold: Override | None = None
        """The hold that was active at that time."""

    def try_reconcile(
        self,
        worker: Worker,
        *,
        after_others: bool,
        missing_since: Mapping[Member, float],
        placement: PlacementCheck | None = None,
    ) -> ReconcileResult:
        """Acquire the Lease if it is free, reconcile, and release it. Never waits for another holder.

        `after_others` is as for `AgentLock.try_acquire`, and the other arguments as for `ReconcileContext`. Raises
        KubeError if the API server fails before the reconcile begins.
        """
        # Check before acquiring the Lease, so that an instance without a desired state causes no write.
        state = self.read_desired_state()
        if state is not None and state.may_heal and self.hold:
            self._policy.during_hold(self._local, state)
        if state is None or not state.may_heal or self.hold:
            return skipped(state, self.hold)
        if self._local.environment.member not in state.members:
            # This member's shard is being added or removed. Leave it to `pulumi up` or the other agents.
            return ReconcileResult(Outcome.NOT_A_MEMBER)
        if placement and not self._policy.placement_needs_lease(self._api, state, placement.primaries):
            return ReconcileResult(Outcome.UNCHANGED)
        lease = self._acquire(state, after_others=after_others)
        if lease is None:
            return ReconcileResult(Outcome.LEASE_HELD if self._lease.held_by_others else Outcome.ALREADY_HANDLED)
        try:
            return self._reconcile(
                ReconcileContext(self._local, self._peers, worker, self._api, self, lease, missing_since, placement)
            )
        except ReconcileInterruptedError as error:
            return ReconcileResult(Outcome.INTERRUPTED, error.problem)
        finally:
            lease.release()

    def is_still_held(self) -> bool:
        """Return whether the Lease that postponed the last attempt is still held. Raises KubeError."""
        return self._lease.is_still_held()

    def _reconcile(self, context: ReconcileContext) -> ReconcileResult:
        env = self._local.environment
        # `pulumi up` may have changed the desired state before this agent acquired the Lease.
        state = self.read_desired_state()
        status = read_status(self._api, env.namespace, env.instance) or InstanceStatus("")
        if state is not None and status.destroying:
            return ReconcileResult(Outcome.DESTROYING)
        if state is None or not state.may_heal or self.hold:
            return skipped(state, self.hold)
        if not _has_desired_mode(env, state):
            return ReconcileResult(Outcome.OUTDATED)
        return self._policy.reconcile(context, state, status)

    def _acquire(self, state: DesiredState, *, after_others: bool) -> Lease | None:
        """Call `AgentLock.try_acquire`, and recreate the Lease if it was deleted."""
        try:
            return self._lease.try_acquire(after_others=after_others)
        except ApiNotFoundError:
            env = self._local.environment
            api = self._api.with_metadata(state.added_metadata)
            ensure_lease(api, env.namespace, env.instance, state.owner, architecture=env.architecture)
            return self._lease.try_acquire(after_others=after_others)

    def read_desired_state(self) -> DesiredState | None:
        """Read the current desired state and the `hold` from the API server. Raises KubeError."""
        env = self._local.environment
        config_map = self._api.find(desired_state_path(env.namespace, env.instance))
        self.desired_state = None if config_map is None else parse_desired_state(config_map, env.instance)
        self.hold = None
        with suppress(DesiredStateError):  # An invalid record has no expiry, so it must not stop the repairs.
            self.hold = parse_overrides(config_map).hold(self._api.now())
        self._policy.on_desired_state(self._api, self.desired_state)
        return self.desired_state


def _has_desired_mode(environment: Environment, state: DesiredState) -> bool:
    """Return whether this Pod has the failover mode of the spec. While the mode changes, old Pods must not act."""
    pod_mode = (environment.architecture, environment.automatic_failover_s is not None)
    return pod_mode == (state.architecture, state.automatic_failover_s is not None)
