"""The run of a campaign: deploy once, perform each step under load, check it, and save the evidence."""

import gc
import json
import logging
import shutil
import time
import traceback
from collections.abc import Sequence
from dataclasses import asdict
from itertools import zip_longest

from tests.e2e.chaos import timeline
from tests.e2e.chaos.actions import Actions, wait_for_writes
from tests.e2e.chaos.clients import Workload
from tests.e2e.chaos.degraded import pair
from tests.e2e.chaos.history import RESUME_TIMEOUT_S, History, Outcome
from tests.e2e.chaos.instances import Instances
from tests.e2e.chaos.plan import INSTANCES, NODE_FAULTS, Action, Pair, Step, default_specs, replay_of, specs_of
from tests.e2e.chaos.two_nodes import TwoNodes
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.sandbox import ARTIFACTS, Sandbox

log = logging.getLogger(__name__)
#: The commands need that because an agent that is about to spread the primaries could demote their victim first.
_NEED_SPREAD_PRIMARIES = {*NODE_FAULTS, Action.CLI_SWITCHOVER, Action.REPLACE, Action.HOLD}


class Campaign:
    """A stack with the specs for `seed` and `steps`, which the constructor deploys. It needs the cluster to itself.

    With `two_nodes`, the specs are the defaults, and the caller must keep the third node cordoned.
    """

    def __init__(self, sandbox: Sandbox, seed: int, steps: Sequence[Step], *, two_nodes: bool = False) -> None:
        self._sandbox, self._seed, self._history = sandbox, seed, History()
        self._steps = steps
        self._folder = ARTIFACTS.with_name("chaos") / sandbox.namespace
        self._folder.mkdir(parents=True)
        log.info("seed %d: deploying; the results go to %s", seed, self._folder)
        stack = sandbox.stack()
        stack.configure(default_specs() if two_nodes else specs_of(seed, steps))
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        self._instances = Instances(sandbox.kube, stack)
        self._instances.wait_until_ready(spread=True)
        self._two_nodes = TwoNodes(self._instances) if two_nodes else None
        if self._two_nodes:
            self._two_nodes.separate_primary_from_sentinels()
        self._confirmations = 2 if two_nodes else 1  # What docs/guarantees.md tells a client to wait for.
        self._workload = Workload(self._instances, self._history, confirmations=self._confirmations)

    def run(self) -> list[str]:
        """Perform the steps and return the violations. Stops early only if the instances do not recover."""
        violations: list[str] = []
        with self._workload.running():
            for step, following in zip_longest(self._steps, self._steps[1:]):
                gc.freeze()  # A garbage collection that scans the history would stall every client.
                outcome = self._perform(step, following)
                violations += self._check(outcome)
                if outcome.error:
                    break
        history = self._history
        document = {**vars(history), "outcomes": [asdict(outcome) for outcome in history.outcomes]}
        # Add `epoch_s` to a time to find it in the containers' logs.
        (self._folder / "history.json").write_text(json.dumps({"epoch_s": time.time() - time.monotonic(), **document}))
        (self._folder / "timeline.svg").write_text(timeline.render(history, f"Fault campaign, seed {self._seed}"))
        shutil.move(self._sandbox.keep("the end of the campaign"), self._folder / "end")
        confirmed = [write.client.instance for write in history.writes if write.confirmations >= self._confirmations]
        assert set(confirmed) == set(INSTANCES), "WAIT confirmed no write of an instance"
        log.info("%d writes, %d confirmed by WAIT, %d violations", len(history.writes), len(confirmed), len(violations))
        return violations

    def _perform(self, step: Step, following: Step | None) -> Outcome:
        history, instances = self._history, self._instances
        outcome = Outcome(step, history.outcomes[-1].ended_s if history.outcomes else time.monotonic())
        outcome.on_two_nodes = self._two_nodes is not None
        history.outcomes.append(outcome)
        try:
            if isinstance(step.action, Pair):
                pair.perform(step.action, instances, history)
            else:
                Actions(instances, history, self._two_nodes).perform(step.action)
            instances.wait_until_ready(spread=not following or following.action in _NEED_SPREAD_PRIMARIES)
            stalled = wait_for_writes(history, [client for client in history.clients if client.node])
            assert not stalled, f"the instances are Ready, but these clients cannot write: {stalled}"
            eventually("all keys are read", self._workload.read_back, timeout_s=RESUME_TIMEOUT_S)
            if not following:
                instances.stack.run("preview", "--expect-no-changes")
        except Exception:  # noqa: BLE001 - reported as a violation, with the history and the logs
            outcome.error = traceback.format_exc(limit=-2)
            self._workload.read_back()
        outcome.ended_s = time.monotonic()
        return outcome

    def _check(self, outcome: Outcome) -> list[str]:
        """Log the result of a step. After a violation, save the logs before a later step replaces the Pods."""
        history, number = self._history, len(self._history.outcomes)
        results = (
            f"{name}: gap {history.longest_gap_s(outcome, name):4.1f} s, "
            f"lost {sum(write.client.instance == name for write in outcome.lost):<3}"
            for name in INSTANCES
        )
        log.info("%2d %-18s %3.0f s  %s", number, outcome.step, outcome.ended_s - outcome.started_s, " ".join(results))
        if outcome.exposed:
            log.info("   an outage during this fault was expected for: %s", ", ".join(outcome.exposed))
        violations = [f'{outcome.step} violates "{rule}": {evidence}' for rule, evidence in history.violations(outcome)]
        if violations:
            steps = " ".join(map(str, replay_of(self._seed, self._steps, number)))
            nodes = " NODES=2" if self._two_nodes else ""
            report = "\n".join([*violations, f"replay: make chaos SEED={self._seed}{nodes} STEPS='{steps}'"])
            log.error(report)
            shutil.move(self._sandbox.keep(report), self._folder / f"step-{number}")
        return violations
