"""The caller of long-running work, such as a reconcile, a Job or a wait for a Lease."""

from dataclasses import dataclass

from valkeyctl.dataplane.reconcile.steps import CompletedStep


@dataclass(frozen=True)
class Progress:
    """A progress report of a reconcile.

    Attributes:
        text: A one-line summary of the current state.
        new: The steps applied since the previous report.
        done: The descriptions of all steps applied so far, in order.
        ready: True in the last report of a reconcile that reached the desired state.
    """

    text: str
    new: tuple[CompletedStep, ...] = ()
    done: tuple[str, ...] = ()
    ready: bool = False


class Operation:
    """The update, repair or command on whose behalf work runs. It receives the output, and can interrupt the work.

    This base class discards the output and never interrupts.
    """

    def check_interrupted(self) -> None:
        """Raise if the work must stop."""

    def progress(self, message: str, /) -> None:
        """Show a progress line, which the next one replaces. A wait repeats the same line at every poll."""

    def warn(self, message: str, /) -> None:
        """Log a warning that stays in the output."""

    def record_step(self, step: CompletedStep, /) -> None:
        """Record a change that was applied."""

    def report(self, progress: Progress, /) -> None:
        """Receive the progress of a reconcile. Its end is not shown, because the operation may have more to do."""
        for step in progress.new:
            self.record_step(step)
        if not progress.ready:
            self.progress(progress.text)

    def keep_waiting(self, description: str) -> None:
        """Show what a `Poll` waits for. Raises like `check_interrupted`."""
        self.check_interrupted()
        self.progress(f"waiting for {description}")


SILENT = Operation()
