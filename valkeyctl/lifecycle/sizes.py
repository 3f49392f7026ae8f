"""How many Pods StatefulSets ask for, where Pulumi doesn't put that right, or not in time.

All is to be called under the instance's Lease, and raises the errors of the API.
"""

from __future__ import annotations

from collections.abc import Collection

from valkeyctl.dataplane import Member
from valkeyctl.dataplane.knowledge import PATIENCE_S, Knowledge
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.dataplane.wording import so_many
from valkeyctl.kube.access import path_of
from valkeyctl.kube.directory import Directory, shard_of


def put_back_sizes(directory: Directory, members: Collection[Member]) -> list[CompletedStep]:
    """Has every StatefulSet ask for all of its declared `members`; a line for each that didn't. Idempotent.

    An `up` writes StatefulSets before it comes here, unless its state has them right already: after a pause that was
    killed, or `kubectl scale`, that is wrong until it is refreshed.
    """
    told: list[CompletedStep] = []
    for name, shard, asked in _asked(directory):
        wanted = sum(1 for member in members if member.shard == shard)
        if asked is not None and asked < wanted:
            _ask_for(directory, name, wanted)
            message = f"{name}: asks for {so_many(wanted, 'Pod')} again, as declared; it asked for {asked}"
            told.append(_scaled(directory, name, message))
    return told


def make_room(directory: Directory, k: Knowledge, *, sure_after_s: float = PATIENCE_S) -> list[CompletedStep]:
    """Has the StatefulSets of shards that have left ask for no Pod; a line for each that did. Idempotent.

    For Pods that find no room: Pulumi deletes those StatefulSets only when the `Topology` is done, which waits for
    these Pods. And where Pulumi doesn't know them, since the `up` that made them was killed: their Pods, which are
    never ready, would keep others from being evicted. Should the shards be declared again, they get their number back
    as above.
    """
    told: list[CompletedStep] = []
    for name in idle_shards(directory, k, sure_after_s=sure_after_s):
        _ask_for(directory, name, 0)
        told.append(_scaled(directory, name, f"{name}: asks for no Pod any more; the shard has left"))
    return told


def idle_shards(directory: Directory, k: Knowledge, *, sure_after_s: float) -> list[str]:
    """The StatefulSets of shards that have left, and that still ask for Pods."""
    shards = shards_that_left(k, sure_after_s)
    return [name for name, shard, asked in _asked(directory) if shard in shards and asked != 0]


def shards_that_left(k: Knowledge, sure_after_s: float = PATIENCE_S) -> tuple[int, ...]:
    """The leaving shards whose members hold no key, and know nobody any more. Pure.

    One that hasn't answered for `sure_after_s`, and that nobody knows, counts as such: it may itself have found no
    room. But only where those who answer know whose each slot is; else it may own some.
    """
    left = {member for member, node in k.released.items() if not node.keys and not node.peers}
    if not k.free and all(k.ghost_of_id[node_id].member is not None for node_id in k.lost):
        left |= {m for m in k.unheard if m.shard not in k.draining and k.silent_for(m, sure_after_s)}
    staying = {member.shard for member in k.spec.leaving if member not in left}
    return tuple(shard for shard in k.spec.leaving_shards if shard not in staying)


def _asked(directory: Directory) -> list[tuple[str, int | None, int | None]]:
    """Each StatefulSet with its shard and for how many Pods it asks, None where it doesn't say."""
    found: list[tuple[str, int | None, int | None]] = []
    for workload in directory.workloads():
        name, asked = str(workload["metadata"]["name"]), (workload.get("spec") or {}).get("replicas")
        found.append((name, shard_of(name, directory.instance), None if asked is None else int(asked)))
    return found


def _scaled(directory: Directory, name: str, message: str) -> CompletedStep:
    """Return the record that reports a change of the replica count of the StatefulSet `name`."""
    shard = shard_of(name, directory.instance)
    return CompletedStep(message, frozenset(() if shard is None else (shard,)))


def _ask_for(directory: Directory, name: str, replicas: int) -> None:
    directory.api.merge(path_of("apps/v1", "statefulsets", directory.namespace, name), {"spec": {"replicas": replicas}})
