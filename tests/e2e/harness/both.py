"""One dataset of each architecture in one stack: what an `up` does, it does to both, and is waited for once."""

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

#: What each is called in the stack.
NAMES = {REPLICA: "cache", FAILOVER: "orders"}


@dataclass(frozen=True)
class Both(Deployment[Dataset]):
    """A `replica` instance and a `failover` instance in one stack."""

    def configure(self, **changes: Any) -> None:
        """Declare both anew, as `small` has them but for these changes."""
        for dataset in self.each:
            dataset.configure(**changes)

    def configured(self, **changes: Any) -> Result:
        """Bring up a changed config of both."""
        self.configure(**changes)
        return self.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def previewed(self, pattern: str) -> None:
        """What a preview says that `up` will do to the servers of each matches this."""
        said = self.stack.run("preview").output
        for dataset in self.each:
            assert re.search(rf"(PrimaryAssignment|Preflight) {dataset.name} update .*{pattern}", said), said

    def with_replicas(self, replicas: int) -> "Both":
        """The same two, from now on with so many replicas."""
        return replace(self, each=tuple(dataset.with_replicas(replicas) for dataset in self.each))

    def with_new_clients(self) -> "Both":
        """The same two with clients that know the passwords of now."""
        made = (of_stack(one.sandbox, self.stack, one.architecture, one.replicas, name=one.name) for one in self.each)
        return replace(self, each=tuple(made))

    def ready(self) -> dict[str, Seen]:
        """What there is, by name; both are Ready now, not soon."""
        return {dataset.name: dataset.ready() for dataset in self.each}

    def healed(self) -> dict[str, Seen]:
        """What there is, by name, once both are Ready without anybody's help."""
        return {dataset.name: dataset.healed() for dataset in self.each}

    def kill_primaries(self, was: Mapping[str, Seen], watched_s: float) -> dict[str, Seen]:
        """End the primaries' servers under writers, who go on for so long; what there is, once both are healed."""
        with self.writing(in_flight=IN_FLIGHT):
            time.sleep(3)
            for dataset in self.each:
                dataset.kill_server(was[dataset.name].primary.pod)
            time.sleep(watched_s)
            return self.healed()


def make_both(sandbox: Sandbox, **changes: Any) -> Both:
    """Bring them up."""
    stack = sandbox.stack()
    stack.configure({NAMES[architecture]: small(architecture, **changes) for architecture in BOTH})
    stack.up()
    replicas = int(changes.get("replicas", 2))
    return Both(stack, tuple(of_stack(sandbox, stack, one, replicas, name=NAMES[one]) for one in BOTH))
