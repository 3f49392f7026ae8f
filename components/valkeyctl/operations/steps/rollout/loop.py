"""The loop of every rollout, of servers and of Sentinels: observe, plan, and execute one step (ADR 17)."""

from abc import ABC, abstractmethod
from dataclasses import dataclass

from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.plan.rollout_model import Await, Finished, Refuse, Replace, RolloutStep, SwitchPrimaries


@dataclass
class Rollout[ActionT: Replace | SwitchPrimaries](ABC):
    """The rolling update of one set of Pods.

    Attributes:
        where: The location in the error for a `Refuse`.
        pause_s: The seconds between an action and the next cycle.
    """

    operation: Operation
    engine: Engine
    where: str = ""
    pause_s: float = 0.0

    def roll_out(self) -> None:
        """Execute the planner's steps until it has finished. Idempotent and resumable.

        Raises BlockedError, DeadlineExceededError, KubeError, or the errors of the operation.
        """
        step = None
        poll = Poll("the rollout", float("inf"), POLL_S)
        for _ in poll:
            self.operation.check_interrupted()
            if not self._reconcile_until_due():
                return
            # The watched view is enough to keep waiting, but not to act.
            if isinstance(step, Await):
                step = self._next_step(listed=False)
            if not isinstance(step, Await):
                step = self._next_step(listed=True)
            match step:
                case Finished():
                    return
                case Refuse():
                    raise step.as_error(self.where)
                case Await():
                    poll.interval_s = step.interval_s
                case _:
                    self.engine.debug(f"rollout: {step.describe()}")
                    self._execute(step)
                    poll.interval_s = self.pause_s
            self._check_progress(step)

    def _reconcile_until_due(self) -> bool:
        """Repair the servers until a step may be due. Return False if the rollout has nothing left to do."""
        return True

    @abstractmethod
    def _next_step(self, *, listed: bool) -> ActionT | Await | Refuse | Finished:
        """Observe the Pods, and return the planner's step. With `listed`, bypass the watched view."""

    @abstractmethod
    def _execute(self, step: ActionT) -> None:
        """Attempt the step. The next observation shows whether it has succeeded."""

    @abstractmethod
    def _check_progress(self, step: RolloutStep) -> None:
        """Raise DeadlineExceededError if the rollout has stalled at this step."""
