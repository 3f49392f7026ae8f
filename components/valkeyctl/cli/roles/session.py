"""The reads, connections and records that `valkeyctl switchover` and `valkeyctl replace` share.

Each request can cost a round trip between continents. Independent reads are therefore sent together, and one
connection to each server is kept throughout.
"""

from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial

import click

from valkeyctl.cli.confirmation import confirm
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ChangeRefusedError, UnreachableError
from valkeyctl.dataplane.model import ClusterSpec, Member, join_names, pod_name
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.view import ClusterView, Unreachable, UnreachableReason
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.snapshot import Snapshot, prefetching
from valkeyctl.kube.avoided_nodes import read_avoided_nodes, read_cordoned_nodes, read_recorded_nodes
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.kube.leases.reconcile import Lease, hold
from valkeyctl.kube.pods.placement import placement_of
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, append_history
from valkeyctl.operations.plan.rollout_model import ObservedCluster, ObservedGroup, ObservedInstance, Pods, rollout_pods
from valkeyctl.operations.plan.switchover import TargetPlanner
lazy from valkeyctl.cli.roles.group import observe_group
lazy from valkeyctl.dataplane.cluster.observe import observe_over
lazy from valkeyctl.dataplane.replication.observe import query_members


class _Output(Operation):
    """A receiver of messages that writes each new line to standard error. A spinner would hide the confirmation."""

    _last = ""

    def progress(self, message: str) -> None:
        if message != self._last:
            self._last = message
            click.echo(message, err=True)

    def warn(self, message: str) -> None:
        click.echo(f"warning: {message}", err=True)


@dataclass
class Session:
    """The access of one command to an instance. Its methods raise KubeError if a request fails.

    Attributes:
        found: The instance, whose client sends every request.
        snapshot: The same instance, whose client repeats the responses since the last `refresh`.
        author: The Kubernetes user.
        background: The executor of the writes for which no later step waits.
    """

    found: FoundInstance
    snapshot: FoundInstance
    transport: str
    dialer: Dialer
    pool: ConnectionPool
    author: str
    output: Operation
    background: ThreadPoolExecutor
    _pods: Pods | None = None

    @property
    def name(self) -> str:
        """The instance with its namespace."""
        return f"{self.found.namespace}/{self.found.instance}"

    @property
    def is_cluster(self) -> bool:
        """Whether the instance is a cluster rather than a replication group."""
        return self.found.architecture == CLUSTER

    def refresh(self) -> None:
        """Read the Kubernetes objects again."""
        self.snapshot = _read_objects(self.found)
        self._pods = None

    def pods(self) -> Pods:
        """Return the Pods of the desired members, as of the last `refresh`."""
        if self._pods is None:
            self._pods = rollout_pods(read_pod_states(self.snapshot.discovery, self.found.desired.members))
        return self._pods

    def member_of(self, name: str) -> Member:
        """Return the member with this Pod name, or a name such as `s0-1`. Raises ChangeRefusedError if none has it."""
        pods = self.pods()
        for member, pod in pods.items():
            if name in (pod.pod, pod_name(self.found.instance, member), str(member)):
                return member
        raise ChangeRefusedError(
            f"{name} is not a server Pod of the instance",
            where=self.found.instance,
            remedy=f"Name one of {join_names([pod.pod for pod in pods.values()])}.",
        )

    def observe(self) -> ObservedInstance:
        """Query the servers for their roles."""
        desired = self.found.desired
        instance = self.found.instance
        discovery = self.snapshot.discovery
        if self.is_cluster:
            leaving = discovery.members_from_shard(desired.shards)
            layout = planned_layout(desired.shards)
            spec = ClusterSpec(instance, desired.shards, desired.replicas, layout, formed=True, leaving=leaving)
            nodes = self._query(lambda: observe_over(self.pool, spec, discovery()))
            return ObservedCluster(spec, nodes, desired.extra_members)
        group = ReplicationSpec(instance, desired.replicas, formed=True, external=desired.announced)
        members = partial(query_members, self.pool, group.members, discovery())
        view = self._query(lambda: ReplicationView(instance, members(), external=group.external))
        return ObservedGroup(group, view, desired.extra_members)

    def observe_elected(self) -> ObservedInstance:
        """Observe like `observe`, but accept only a primary that the Lease or the Sentinels name too."""
        if self.is_cluster:
            return self.observe()
        observed, _ = observe_group(self.snapshot, self.dialer, self.transport)
        self._require_response(observed.view)
        return ObservedGroup(observed.spec, observed.view, self.found.desired.extra_members)

    def _query[View: ClusterView | ReplicationView](self, observe: Callable[[], View]) -> View:
        """Call `observe`, and again if a kept connection was closed, as a demotion or a Sentinel does to all."""
        view = observe()
        reasons = (one.reason for one in view.missing.values() if isinstance(one, Unreachable))
        if UnreachableReason.CONNECT_FAILED in reasons:
            view = observe()
        self._require_response(view)
        return view

    def _require_response(self, view: ClusterView | ReplicationView) -> None:
        """Raise UnreachableError if no server has responded. The cause is then often on this side, such as RBAC."""
        failures = [one.detail for one in view.missing.values() if isinstance(one, Unreachable)]
        if failures and not view.nodes:
            instance = self.found.instance
            remedy = f"Run `{self.found.command('status')}`."
            raise UnreachableError("no server responds", where=instance, cause=failures[0], remedy=remedy)

    def planner(self, instance: ObservedInstance) -> TargetPlanner:
        """Return the planner of switchovers for an observation."""
        found = self.snapshot
        pods = self.pods()
        placement = placement_of(found.api, list(pods.values()), known_zones=found.status.zones if found.status else {})
        avoided = read_avoided_nodes(found.api, found.namespace, found.instance)
        return TargetPlanner(instance, pods, replace(placement, avoided=avoided))

    def confirm(self, change: str, *, yes: bool) -> None:
        """Ask as `confirm` does."""
        confirm(change, yes=yes)
        if not yes:
            self.pool.close()  # A gateway may have dropped the connections while the question was open.

    def lease(self, command: str) -> AbstractContextManager[Lease]:
        """Return a context manager that holds the reconcile Lease. Entering it raises LeaseHeldError."""
        found = self.found
        purpose = f"`valkeyctl {command}` of {self.author}"
        return hold(found.api, found.namespace, found.instance, owner="", purpose=purpose, operation=self.output)

    def record(self, kind: EntryKind, message: str) -> None:
        """Add an entry to the history in the background. A failure is only a warning, because the change is made."""
        self.background.submit(self._append, HistoryEntry(kind, message, self.author))

    def _append(self, entry: HistoryEntry) -> None:
        try:
            append_history(self.found.api, self.found.namespace, self.found.instance, entry)
        except KubeError as error:
            self.output.warn(f"cannot write the history: {error.problem}")


@contextmanager
def open_session(found: FoundInstance, transport: str) -> Generator[Session]:
    """Yield a session, and wait for its background writes afterward. Raises ChangeRefusedError or KubeError."""
    _require_primaries(found)
    with ThreadPoolExecutor() as background:
        author = background.submit(found.api.username)
        snapshot = background.submit(_read_objects, found)
        dialer = found.dialer(transport)
        with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
            yield Session(found, snapshot.result(), transport, dialer, pool, author.result(), _Output(), background)


def _require_primaries(found: FoundInstance) -> None:
    """Raise ChangeRefusedError unless the instance is meant to have primaries that serve."""
    status = found.status
    if found.desired.paused:
        raise ChangeRefusedError(
            "the instance is paused", where=found.instance, remedy="Remove `paused`, and run `pulumi up`."
        )
    if found.desired.source is not None:
        raise ChangeRefusedError(
            "the instance replicates a source, so it has no primary",
            where=found.instance,
            remedy="Only `pulumi up` promotes it; see docs/how-to/switch-over.md.",
        )
    if status is None or not status.formed or status.destroying or status.incomplete_bootstrap:
        raise ChangeRefusedError(
            "the instance is being created, restored or destroyed, or its status was deleted",
            where=found.instance,
            remedy="Wait until `pulumi up` has finished, or run it again.",
        )


def _read_objects(found: FoundInstance) -> FoundInstance:
    """Return the instance with a new snapshot, which has the responses that a `Session` needs."""
    found = replace(found, api=found.api.with_snapshot(Snapshot()))
    discovery = found.discovery
    with prefetching(
        discovery.workloads,
        discovery.terminating_claims,
        partial(read_cordoned_nodes, found.api),
        partial(read_recorded_nodes, found.api, found.namespace, found.instance),
    ):
        discovery.pods()
    return found
