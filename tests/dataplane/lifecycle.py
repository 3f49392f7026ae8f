"""Lifecycle driver for a real cluster: formation, scaling, faults, partial and full reconciles, and checks."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace

import valkey

from tests.dataplane import cluster_helpers
from tests.dataplane.faults import Faults
from tests.dataplane.servers import NODE_TIMEOUT_MS, Fleet
from tests.dataplane.single_step import apply
from tests.dataplane.write_tracker import WriteTracker
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.replicas import in_sync
from valkeyctl.dataplane.cluster.shards import NewNodeTracker, ping_cycle_s
from valkeyctl.dataplane.cluster.slots.layout import SLOTS, SlotSet, planned_layout, union
from valkeyctl.dataplane.model import Migration, Spec
from valkeyctl.dataplane.reconcile.plan import Done, Steps
from valkeyctl.dataplane.view import Role, View

#: Every acknowledged write is fsynced to the AOF, so a killed server restarts with all of its data.
DURABLE = {"appendonly": "yes", "appendfsync": "always"}
RECONCILE_S, BANNED_RECONCILE_S = 120.0, 10.0
SETTLE_S = 10.0
IDLE_S = 1.5
"""A partial reconcile ends early if no step was due for this many seconds."""


def formed_spec(shards: int, previous: Spec | None = None, method: str = "auto") -> Spec:
    """Return the spec of a formed cluster with one replica per shard. The slot layout is derived from `previous`."""
    return Spec(
        "t",
        shards,
        1,
        planned_layout(shards, previous.layout if previous else None),
        formed=True,
        persistent=True,
        node_timeout_ms=NODE_TIMEOUT_MS,
        migration=previous.migration if previous else Migration(method=method),  # type: ignore[arg-type]
    )


class ClusterLifecycle:
    """A running cluster under test.

    Attributes:
        history: The history of operations, one per line, for failure reports.
        broken: Whether the last full reconcile failed.
        faults: The fault injector.
        writes: The values that each written key may have.
    """

    def __init__(self, version: str, shards: int, method: str = "auto") -> None:
        self.history: list[str] = [f"{shards} shards of {version}"]
        self.broken = False
        self._fleet = Fleet(replace(formed_spec(shards, method=method), formed=False), version, DURABLE)
        self.faults = Faults(self._fleet, self.history.append)
        self.writes = WriteTracker(self._fleet)
        self._fleet.start()
        self.reconcile()
        self._fleet.spec = formed_spec(shards, self._fleet.spec)

    def end(self) -> None:
        """Kill the servers and delete their data."""
        self._fleet.__exit__(None, None, None)

    def write(self, keys: list[str], *, delete: bool = False) -> None:
        """Write or delete `keys`, if any server is running."""
        if self._fleet.directory():
            self.history.append(f"{'delete' if delete else 'write'} {', '.join(keys)}")
            self.writes.write(keys, delete=delete)

    def set_shards(self, shards: int) -> None:
        """Change the desired shard count. New servers start; surplus servers keep running and are marked as leaving."""
        self.history.append(f"scale to {shards} shards")
        spec = formed_spec(shards, self._fleet.spec)
        self._fleet.spec = spec
        new = [member for member in spec.members if member not in self._fleet.servers]
        if new:
            self._fleet.start(*new)
        self._fleet.spec = replace(spec, leaving=tuple(sorted(set(self._fleet.servers) - set(spec.members))))

    def reconcile_partly(self, max_steps: int) -> None:
        """Apply up to `max_steps` steps, with a new plan before each, like a reconcile that is interrupted."""
        self.history.append(f"take {max_steps} steps")
        taken_at: dict[object, float] = {}
        planned_since: dict[object, float] = {}
        taken, idle_since, tracker = 0, time.monotonic(), NewNodeTracker(ping_cycle_s(self._fleet.spec))
        while taken < max_steps and time.monotonic() - idle_since < IDLE_S:
            next_plan = plan(self._fleet.spec, View(tracker.mark(self._observe().outcomes)))
            now = time.monotonic()
            actions = next_plan.actions if isinstance(next_plan, Steps) else ()
            planned_since = {a: planned_since.get(a, now) for a in actions}
            confirmed = [a for a in actions if now - planned_since[a] >= a.confirm_after_s]
            due = [a for a in confirmed if now - taken_at.get(a, float("-inf")) >= a.retry_after_s]
            if not due:
                time.sleep(0.05)
                continue
            step, failure = due[0], ""
            taken_at[step], idle_since, taken = now, now, taken + 1
            try:
                apply(step, self._fleet.directory(), self._fleet.dialer)
            except errors.ValkeyctlError as error:
                failure = f" ({error})"
            self.history.append(f"  {step.describe()}{failure}")

    def reconcile(self, *, with_all: bool = True) -> None:
        """Restart killed servers, run a full reconcile, and check the invariants.

        With `with_all=False`, a killed member that is leaving stays down if another member of its shard is running.
        """
        self.broken = True
        try:
            self._reconcile(with_all=with_all)
        except BaseException as error:
            error.add_note("\n".join([*self.history, "", *self._node_tables()]))
            raise
        self.broken = False

    def _reconcile(self, *, with_all: bool) -> None:
        spec = self._fleet.spec
        down_shards = {s for s in spec.leaving_shards if not any(map(self.faults.is_up, spec.shard_members(s)))}
        servers = sorted(self._fleet.servers)
        self.faults.resume([m for m in servers if with_all or m not in spec.leaving or m.shard in down_shards])
        self.history.append("reconcile")
        while time.monotonic() < self.faults.banned_until:
            # While a `CLUSTER FORGET` ban is still gossiped, nodes may forget a peer again right after a reconcile.
            with suppress(errors.ValkeyctlError):
                cluster_helpers.run(self._fleet, deadline_s=BANNED_RECONCILE_S)
            time.sleep(1.0)
        view = cluster_helpers.run(self._fleet, deadline_s=RECONCILE_S)
        cluster_helpers.assert_ready(self._fleet, view, spec)
        for member in spec.leaving:
            self._fleet.servers.pop(member).kill()
        self._fleet.spec = replace(spec, leaving=())
        self._await_equal_key_counts()
        self._check(self._await_stable())
        self.faults.mark_repaired()

    def _check(self, view: View) -> None:
        """Assert that slots are covered evenly, all nodes agree on owners, replicas are in sync and no key is lost."""
        owned = {node.node_id: node.slots for node in view.nodes.values() if node.slots}
        sizes = [len(slots) for slots in owned.values()]
        assert union(owned.values()) == SlotSet.all()
        assert sum(sizes) == SLOTS
        assert max(sizes) - min(sizes) <= 1
        for node in view.nodes.values():
            peer_slots = {peer.node_id: peer.slots for peer in node.peers.values() if peer.slots}
            assert peer_slots | ({node.node_id: node.slots} if node.slots else {}) == owned, str(node.member)
            if node.role is Role.REPLICA:
                primary = view.nodes[view.member_of_id[node.primary_id]]
                assert primary.member.shard == node.member.shard
                assert in_sync(node, primary)
                assert node.keys == primary.keys
        self.writes.check()

    def _await_equal_key_counts(self) -> None:
        """Wait up to `SETTLE_S` for the replicas to catch up: a reconcile ends while they may still lag a little."""
        deadline = time.monotonic() + SETTLE_S
        while time.monotonic() < deadline:
            counts = {(member.shard, node.keys) for member, node in self._observe().nodes.items()}
            if len(counts) == len({shard for shard, _ in counts}):
                return
            time.sleep(0.1)

    def _await_stable(self) -> View:
        """Return an observed state that needs no steps, waiting out link failures that the servers repair."""
        deadline = time.monotonic() + SETTLE_S
        while (next_plan := plan(self._fleet.spec, view := self._observe())) != Done():
            assert isinstance(next_plan, Steps), next_plan
            assert not next_plan.actions, next_plan.describe()
            assert time.monotonic() < deadline, next_plan.describe()
            time.sleep(0.1)
        return view

    def _observe(self) -> View:
        return cluster_helpers.observe_once(self._fleet)

    def _node_tables(self) -> list[str]:
        """Return `CLUSTER NODES` of every running server, for diagnosing a failed reconcile."""
        lines: list[str] = []
        for member in sorted(self._fleet.directory()):
            try:
                lines += [f"CLUSTER NODES on {member}:", str(self._fleet.execute(member, "CLUSTER", "NODES"))]
            except (valkey.ValkeyError, OSError) as error:
                lines.append(f"{member}: {error}")
        return lines
