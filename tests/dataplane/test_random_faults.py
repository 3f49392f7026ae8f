"""Stateful property test: a reconcile repairs the cluster after any sequence of faults, scalings and interruptions.

A Hypothesis state machine drives a real cluster of four to six servers, and every example ends with a full reconcile.
After each full reconcile, all nodes agree on one owner per slot, replicas are in sync, no key is lost, and the plan is
empty. CI runs a few fixed examples. To search for new failures, run many random ones in parallel:

    VALKEY_FAULT_EXAMPLES=50 pytest tests/dataplane/test_random_faults.py -n 3

That mode also includes `CLUSTER FORGET` with its full 60 s ban. A failure prints the history of the example. Server
timing varies, so an example may not reproduce. Shrinking is disabled because it would take hours.
"""

from __future__ import annotations

import os

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test

from tests.dataplane.lifecycle import ClusterLifecycle
from tests.dataplane.servers import Fleet
from valkeyctl.dataplane.cluster.slots.layout import SLOTS

EXAMPLES = int(os.environ.get("VALKEY_FAULT_EXAMPLES", "0"))
SETTINGS = settings(
    max_examples=EXAMPLES or 3,
    stateful_step_count=12 if EXAMPLES else 10,
    derandomize=not EXAMPLES,
    database=None,
    deadline=None,
    phases=[Phase.generate],
    print_blob=True,
    report_multiple_bugs=False,
    suppress_health_check=list(HealthCheck),
)
#: Pairs of minor version and slot migration method.
MIGRATION_CASES = [("9.1", "auto"), ("9.1", "keys"), ("8.1", "auto")]
INDEX = st.integers(0, 7)
#: Few distinct keys, so that most are overwritten or deleted at some point.
KEY = st.integers(0, 23).map("k{}".format)
KEYS = st.lists(KEY, min_size=4, max_size=12, unique=True)
SHARDS = st.integers(2, 3)


class ClusterStateMachine(RuleBasedStateMachine):
    """Operations and faults in any order. A rule that does not apply in the current state does nothing."""

    version = ""
    method = "auto"

    @initialize(shards=SHARDS, keys=KEYS)
    def form(self, shards: int, keys: list[str]) -> None:
        self.cluster = ClusterLifecycle(self.version, shards, self.method)
        self.cluster.write(keys)

    @rule(keys=KEYS)
    def write(self, keys: list[str]) -> None:
        self.cluster.write(keys)

    @rule(keys=KEYS)
    def delete(self, keys: list[str]) -> None:
        self.cluster.write(keys, delete=True)

    @rule(index=INDEX, restart=st.booleans())
    def kill(self, index: int, restart: bool) -> None:  # noqa: FBT001
        self.cluster.faults.kill(index, restart=restart)

    @rule(index=INDEX)
    def resume(self, index: int) -> None:
        self.cluster.faults.resume_one(index)

    @rule(index=INDEX)
    def lose_disk(self, index: int) -> None:
        self.cluster.faults.lose_disk(index)

    @rule(index=INDEX, mode=st.sampled_from(["SOFT", "HARD"]))
    def reset(self, index: int, mode: str) -> None:
        self.cluster.faults.reset(index, mode)

    @rule(index=INDEX, first=st.integers(0, SLOTS - 1), count=st.integers(0, 6000))
    def drop_slots(self, index: int, first: int, count: int) -> None:
        self.cluster.faults.drop_slots(index, first, count)

    @rule(index=INDEX, other_index=INDEX)
    def misattach_replica(self, index: int, other_index: int) -> None:
        self.cluster.faults.misattach_replica(index, other_index)

    @rule(key=KEY, other_index=INDEX, ends=st.sampled_from(["both", "both", "migrating", "importing"]))
    def open_slot(self, key: str, other_index: int, ends: str) -> None:
        self.cluster.faults.open_slot(Fleet.slot(key), other_index, ends)

    @rule(index=INDEX)
    def switch_over(self, index: int) -> None:
        self.cluster.faults.switch_over(index)

    @rule(index=INDEX, other_index=INDEX)
    def forget_and_lose_power(self, index: int, other_index: int) -> None:
        self.cluster.faults.forget(index, other_index)
        self.cluster.faults.restart_all()

    @precondition(lambda _: EXAMPLES)
    @rule(index=INDEX, other_index=INDEX)
    def forget(self, index: int, other_index: int) -> None:
        self.cluster.faults.forget(index, other_index)

    @rule(shards=SHARDS)
    def set_shards(self, shards: int) -> None:
        self.cluster.set_shards(shards)

    @rule(max_steps=st.integers(1, 12))
    def reconcile_partly(self, max_steps: int) -> None:
        self.cluster.reconcile_partly(max_steps)

    @rule(with_all=st.booleans())
    def reconcile(self, with_all: bool) -> None:  # noqa: FBT001
        self.cluster.reconcile(with_all=with_all)

    def teardown(self) -> None:
        if not hasattr(self, "cluster"):
            return
        try:
            if not self.cluster.broken:
                self.cluster.reconcile()
        finally:
            self.cluster.end()


@pytest.mark.timeout(600 + 120 * EXAMPLES)
@pytest.mark.parametrize(("version", "method"), MIGRATION_CASES, ids=["9.1 atomic", "9.1 key by key", "8.1"])
def test_reconcile_repairs_any_fault_sequence(version: str, method: str) -> None:
    machine = type("ClusterStateMachine", (ClusterStateMachine,), {"version": version, "method": method})
    run_state_machine_as_test(machine, settings=SETTINGS)
