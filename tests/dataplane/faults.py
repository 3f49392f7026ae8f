"""Cluster faults that lose no data by themselves: power loss and manual commands.

A reconcile therefore has no reason to refuse, and all data must be present at the end. A fault that could lose data in
some states observes the cluster first, and does nothing in those states. The arguments `index` and `other_index` select
a target modulo the number of candidates, so any integer is valid.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import TypeVar

import valkey

from tests.dataplane import cluster_helpers
from tests.dataplane.servers import Fleet
from valkeyctl.dataplane.cluster.replicas import in_sync
from valkeyctl.dataplane.cluster.slots.layout import SLOTS, SlotSet, union
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import NodeView, Role, View

Chosen = TypeVar("Chosen")
SWITCHOVER_S = 5.5
"""Seconds to wait for `CLUSTER FAILOVER`. The server aborts it after 5 s."""
BANNED_S = 61.0
"""Seconds until a node can rejoin after `CLUSTER FORGET`, which bans it for 60 s."""


class Faults:
    """A fault injector for servers that persist every acknowledged write. `log` receives a log line per fault."""

    def __init__(self, fleet: Fleet, log: Callable[[str], None]) -> None:
        self._fleet = fleet
        self._log = log
        #: Whether a slot was opened since the last full reconcile. A second one could leave keys that need manual
        #: repair.
        self.opened = False
        #: Monotonic time at which the last `CLUSTER FORGET` ban expires.
        self.banned_until = 0.0

    def mark_repaired(self) -> None:
        """Record that a reconcile has repaired the earlier faults."""
        self.opened = False

    def is_up(self, member: Member) -> bool:
        """Return whether the server of `member` is running."""
        return self._fleet.servers[member].process is not None

    def kill(self, index: int, *, restart: bool) -> None:
        """Kill one server. It restarts on its data with a new address: at once if `restart`, otherwise on `resume`."""
        up = sorted(self._fleet.directory())
        if not up:
            return
        member = _pick(up, index)
        if restart or self._can_stay_down(member):
            self._log(f"kill {member}{' and start it again' if restart else ''}")
            self._fleet.stop(member)
            if restart:
                self._fleet.resume(member)

    def resume(self, members: Sequence[Member]) -> None:
        """Restart those of `members` that were killed, on their existing data."""
        down = [member for member in members if not self.is_up(member)]
        if down:
            self._log(f"start {', '.join(map(str, down))} again")
            self._fleet.resume(*down)

    def resume_one(self, index: int) -> None:
        """Restart one of the killed servers."""
        down = [member for member in sorted(self._fleet.servers) if not self.is_up(member)]
        if down:
            self.resume([_pick(down, index)])

    def restart_all(self) -> None:
        """Kill and restart all running servers. This clears in-memory state such as `CLUSTER FORGET` bans."""
        up = sorted(self._fleet.directory())
        self._log(f"kill {', '.join(map(str, up))}, and start them again")
        self._fleet.restart(*up)
        self.banned_until = 0.0

    def lose_disk(self, index: int) -> None:
        """Replace an in-sync replica with an empty server that has a new node ID."""
        replicas = _in_sync_replicas(self._observe())
        if replicas:
            member = _pick(replicas, index).member
            self._log(f"replace {member} by an empty server")
            self._fleet.replace(member)

    def reset(self, index: int, mode: str) -> None:
        """Run `CLUSTER RESET` and `FLUSHALL` on an in-sync replica.

        Without `FLUSHALL`, the keys would remain in the AOF, and only an administrator may decide to discard them.
        """
        replicas = _in_sync_replicas(self._observe())
        if replicas:
            node = _pick(replicas, index)
            self._run_command(node, "CLUSTER", "RESET", mode)
            self._run_command(node, "FLUSHALL")

    def misattach_replica(self, index: int, other_index: int) -> None:
        """Point an in-sync replica at the primary of another shard with `CLUSTER REPLICATE`."""
        view = self._observe()
        replicas = _in_sync_replicas(view)
        if replicas:
            node = _pick(replicas, index)
            wrong = [other for other in view.nodes.values() if other.slots and other.node_id != node.primary_id]
            if wrong:
                self._run_command(node, "CLUSTER", "REPLICATE", _pick(wrong, other_index).node_id)

    def forget(self, index: int, other_index: int) -> None:
        """Run `CLUSTER FORGET` on one node. Gossip makes all other nodes forget the target too."""
        nodes = list(self._observe().nodes.values())
        if len(nodes) > 1:
            node = _pick(nodes, index)
            other = _pick([other for other in nodes if other is not node], other_index)
            self._run_command(node, "CLUSTER", "FORGET", other.node_id)
            self.banned_until = time.monotonic() + BANNED_S

    def drop_slots(self, index: int, first: int, count: int) -> None:
        """Run `CLUSTER DELSLOTSRANGE` on one node, for slots that it considers assigned to any node."""
        nodes = list(self._observe().nodes.values())
        if nodes:
            node = _pick(nodes, index)
            assigned = node.slots | union(peer.slots for peer in node.peers.values())
            slots = SlotSet.span(first, min(SLOTS - 1, first + count)) & assigned
            if slots:
                self._run_command(node, "CLUSTER", "DELSLOTSRANGE", *slots.bounds)

    def open_slot(self, slot: int, other_index: int, ends: str) -> None:
        """Open a slot with `CLUSTER SETSLOT`. `ends` is "migrating", "importing" or "both"."""
        nodes = self._observe().nodes.values()
        owner = next((node for node in nodes if node.role is Role.PRIMARY and slot in node.slots), None)
        targets = [node for node in nodes if node is not owner and node.slots]
        if owner is None or not targets or self.opened:
            return
        target, self.opened = _pick(targets, other_index), True
        if ends != "migrating":
            self._run_command(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", owner.node_id)
        if ends != "importing":
            self._run_command(owner, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.node_id)

    def switch_over(self, index: int) -> None:
        """Start a switchover with `CLUSTER FAILOVER`, and wait until it completes or times out."""
        replicas = [node for node in self._observe().nodes.values() if node.role is Role.REPLICA]
        if replicas:
            node = _pick(replicas, index)
            if self._run_command(node, "CLUSTER", "FAILOVER"):
                deadline = time.monotonic() + SWITCHOVER_S
                while (
                    cluster_helpers.observe_once(self._fleet).nodes[node.member].role is Role.REPLICA
                    and time.monotonic() < deadline
                ):
                    time.sleep(0.05)

    def _observe(self) -> View:
        return cluster_helpers.observe_once(self._fleet)

    def _run_command(self, node: NodeView, *command: str | int) -> bool:
        """Run and log a command, and return whether it succeeded."""
        failure = ""
        try:
            self._fleet.execute(node.member, *command)
        except (valkey.ValkeyError, OSError) as error:
            failure = f": {error}"
        self._log(f"manual command on {node.member}: {' '.join(map(str, command))}{failure}")
        return not failure

    def _can_stay_down(self, member: Member) -> bool:
        """Return whether a failover during the downtime of `member` would keep all acknowledged writes."""
        view = self._observe()
        node = view.nodes.get(member)
        if node is None or node.role is Role.REPLICA or not node.slots:
            return node is not None
        replicas = [other for other in view.nodes.values() if other.primary_id == node.node_id]
        return bool(replicas) and all(in_sync(replica, node) and replica.offset >= node.offset for replica in replicas)


def _in_sync_replicas(view: View) -> list[NodeView]:
    """Return the replicas that are in sync with a reachable primary, and so hold no unique data."""
    primaries = {node.node_id: node for node in view.nodes.values() if node.role is Role.PRIMARY and node.slots}
    return [n for n in view.nodes.values() if n.primary_id in primaries and in_sync(n, primaries[n.primary_id])]


def _pick(choices: Sequence[Chosen], index: int) -> Chosen:
    return choices[index % len(choices)]
