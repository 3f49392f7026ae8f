"""A stack with a `replica` and a `failover` instance, so that one `pulumi up` tests both topologies."""

import re
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from tests.e2e.harness.dataset import BOTH, FAILOVER, IN_FLIGHT, REPLICA, Dataset, of_stack, small
from tests.e2e.harness.dataset_probe import Seen
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.program import Result
from tests.e2e.harness.sandbox import Sandbox

# Instance name by topology.
NAMES = {REPLICA: "cache", FAILOVER: "orders"}


@dataclass(frozen=True)
class Both(Deployment[Dataset]):
    """A `replica` instance and a `failover` instance in one stack."""

    def configure(self, **changes: Any) -> None:
        """Reset both specs to the `small` defaults plus `changes`, without deploying."""
        for dataset in self.each:
            dataset.configure(**changes)

    def configured(self, **changes: Any) -> Result:
        """Reset both specs as `configure` does, and run `pulumi up`."""
        self.configure(**changes)
        return self.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def previewed(self, pattern: str) -> None:
        """Assert that `pulumi preview` logs a planned change that matches `pattern` for each instance."""
        preview = self.stack.run("preview")
        for dataset in self.each:
            planned = re.compile(rf"say (PrimaryAssignment|Preflight) {dataset.name}: to do: .*{pattern}")
            assert any(planned.match(mark.text) for mark in preview.log.marks), preview.output
            assert "update" in {
                preview.changes().get(f"{kind} {dataset.name}") for kind in ("PrimaryAssignment", "Preflight")
            }

    def with_replicas(self, replicas: int) -> "Both":
        """Return a copy that expects `replicas` replicas in each instance."""
        return replace(self, each=tuple(dataset.with_replicas(replicas) for dataset in self.each))

    def with_new_clients(self) -> "Both":
        """Return a copy with new client Pods, which mount the Secrets that the stack outputs name now."""
        groups = (
            of_stack(topology.sandbox, self.stack, topology.architecture, topology.replicas, name=topology.name)
            for topology in self.each
        )
        return replace(self, each=tuple(groups))

    def ready(self) -> dict[str, Seen]:
        """Assert that both instances are Ready now, and return their observed state by name."""
        return {dataset.name: dataset.ready() for dataset in self.each}

    def healed(self) -> dict[str, Seen]:
        """Wait until both instances are Ready without a `pulumi up`, and return their observed state by name."""
        return {dataset.name: dataset.healed() for dataset in self.each}

    def kill_primaries(self, was: Mapping[str, Seen], watched_s: float) -> dict[str, Seen]:
        """Kill both primaries under write load, and return the observed state after recovery.

        `was` is the state that identifies the primaries. The wait for recovery starts `watched_s` seconds after the
        kill.
        """
        with self.writing(in_flight=IN_FLIGHT):
            time.sleep(3)
            for dataset in self.each:
                dataset.kill_server(was[dataset.name].primary.pod)
            time.sleep(watched_s)
            return self.healed()


def make_both(sandbox: Sandbox, **changes: Any) -> Both:
    """Deploy both instances in a new stack, with `changes` applied to the `small` defaults."""
    stack = sandbox.stack()
    stack.configure({NAMES[architecture]: small(architecture, **changes) for architecture in BOTH})
    stack.up()
    replicas = int(changes.get("replicas", 2))
    return Both(stack, tuple(of_stack(sandbox, stack, topology, replicas, name=NAMES[topology]) for topology in BOTH))
