"""Progress reporting of one update: log lines, Events and the status ConfigMap."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from valkeyctl.dataplane.errors import DeadlineExceeded, Interrupted, ValkeyctlError, WaitReason
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.reconcile import Deadline
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import DesiredState
from valkeyctl.kube.errors import KubeError, LeaseHeld
from valkeyctl.kube.pod_diagnosis import advice, trouble, with_pods
from valkeyctl.kube.pods import PodFacts
from valkeyctl.kube.status import FailureDetails, InstanceStatus, Recorder, write_status
from valkeyctl.operations.props import Place

# ----------------------------------------------------------------------------------------------------------------------
# The interface to the Pulumi engine.


class Engine(Protocol):
    """The part of the Pulumi engine that operations use. `providers.pulumi_compat.Engine` implements it."""

    def debug(self, message: str) -> None:
        """Log a line that only `pulumi --debug` shows."""
        ...

    def info(self, message: str) -> None:
        """Log a line that stays in the output."""
        ...

    def warn(self, message: str) -> None:
        """Log a warning that stays in the output."""
        ...

    def progress(self, message: str) -> None:
        """Show a progress line, which the next one replaces."""
        ...

    def waiting(self, message: str) -> None:
        """Show a progress line unless it is shown already. Raises like `require`."""
        ...

    def alive(self) -> bool:
        """Return whether the Pulumi CLI is still running."""
        ...

    def require(self) -> None:
        """Raise Interrupted if the Pulumi CLI has exited."""
        ...


# ----------------------------------------------------------------------------------------------------------------------
# Progress reporting, for all topologies.

_UNHEALTHY_PHASES = (Phase.DEGRADED, Phase.FAILED, Phase.UNREACHABLE)
MORE_TIME = "Run it again: it goes on from here. `timeoutSeconds` gives it more time."
"""The remedy for an update that only ran out of time."""
_BUFFER_REMEDY = (
    "A replica that copies everything again and again, under heavy writes, needs more room for them: a larger memory "
    "limit, or `client-output-buffer-limit` below `config`."
)


class ConvergeFailed(ValkeyctlError):  # noqa: N818 - named after the event
    """The desired state was not reached. The message gives the cause, the unhealthy Pods and the remedy."""


@dataclass
class ProgressReporter:
    """The reporter of one update, which writes to the Pulumi log, to Events and to the status ConfigMap.

    `tell` receives progress lines, each of which replaces the previous one. `deadline` is the update's deadline.
    """

    api: Api
    place: Place
    engine: Engine
    tell: Callable[[str], None]
    recorder: Recorder
    deadline: Deadline
    status: InstanceStatus = field(default_factory=lambda: InstanceStatus(str(Phase.INITIALIZING)))
    _done: tuple[str, ...] = ()
    _told: str = ""

    def begin(self, before: InstanceStatus | None, declared: DesiredState, *, formed: bool, finished: bool) -> None:
        """Write the initial status of this update. Values from `before` are kept until they are observed again."""
        # A Paused phase and its conditions no longer apply once an update starts.
        was_paused = before is not None and before.phase == Phase.PAUSED
        phase = before.phase if before and formed and before.phase and not was_paused else str(Phase.INITIALIZING)
        self.status = InstanceStatus(
            phase=phase,
            conditions=before.conditions if before and not was_paused else (),
            layout=before.layout if before else {},
            primaries=before.primaries if before else {},
            server_version=before.server_version if before else "",
            formed=formed,
            finished=finished,
            handed_over=before.handed_over if before else "",
            empty=before.empty if before else False,
            shards=before.shards if before else 0,
            declared=declared,
            # The retained values keep the time at which they were observed.
            observed_at=before.observed_at if before and not was_paused else "",
            observer=f"up of {self.place.owner}",
        )
        self.write()

    def keep(self, steps: Sequence[CompletedStep]) -> None:
        """Record completed steps in the Pulumi log, in Events and in the status."""
        for step in steps:
            (self.engine.warn if step.discards_writes else self.engine.info)(step.message)
            self.recorder.step(step.message, step.shards)
        if steps:
            self._done = (*self._done, *(step.message for step in steps))
            self.status = replace(self.status, done=self._done)
            self.write()

    def progress(self, now: Progress, prefix: str = "", *, more_to_do: bool = False) -> None:
        """Record newly completed steps, and show the progress line if it has changed.

        `more_to_do` suppresses the line for a Ready instance, because the update is not finished yet.
        """
        self.keep(now.new)
        if now.ready and more_to_do:
            return
        if now.text != self._told:
            self._told = now.text
            self.tell(f"{prefix}{now.text}")

    def record(
        self,
        phase: Phase,
        conditions: Sequence[Condition],
        *,
        formed: bool,
        primaries: Mapping[str, str],
        server_version: str,
        layout: Mapping[str, str] | None = None,
        empty: bool = False,
    ) -> None:
        """Store the final observed state in `status`, without writing the ConfigMap."""
        self.status = replace(
            self.status,
            phase=str(phase),
            conditions=tuple(conditions),
            layout=layout or self.status.layout,
            primaries=primaries,
            server_version=server_version or self.status.server_version,
            formed=formed,
            empty=empty,
            observed_at="",
        )

    def end_well(self, phase: Phase, summary: str) -> None:
        """Mark the update as finished in the status, and emit an Event with `summary`."""
        shards = self.status.declared.shards if self.status.declared else 0
        self.status = replace(self.status, finished=True, shards=shards)
        self.write()
        self.recorder.phase(str(phase), summary, bad=False)

    def end_badly(
        self, error: ValkeyctlError, phase: Phase, facts: Sequence[PodFacts], risk: str = ""
    ) -> ValkeyctlError:
        """Record a failure in the status and in an Event, and return the error to show to the user.

        LeaseHeld and Interrupted are returned unchanged; any other error becomes ConvergeFailed.

        Args:
            phase: The last observed phase.
            facts: The Pods, whose problems are added to the message.
            risk: A warning to append, such as the Pods that must not restart now.
        """
        # Servers continue a slot migration after the deadline, so Rebalancing stays accurate. Any other healthy phase
        # would hide that the update failed.
        still_migrating = phase is Phase.REBALANCING and isinstance(error, DeadlineExceeded)
        final_phase = phase if phase in _UNHEALTHY_PHASES or still_migrating else Phase.FAILED
        pod_problems, suffix = trouble(facts), f". {risk}" if risk else ""
        message = with_pods(error.problem, pod_problems) + suffix
        failure = f"{message}. {error.remedy}".rstrip()
        details = FailureDetails(
            pod_problems=tuple(pod_problems), summary=f"{error.problem}{suffix}. {error.remedy}".rstrip()
        )
        self.status = replace(
            self.status,
            phase=str(final_phase),
            failure=failure,
            failure_of=self.status.observer,
            failure_details=details,
        )
        self.write()
        self.recorder.phase(str(final_phase), message, bad=True)
        if isinstance(error, LeaseHeld | Interrupted):
            return error
        # Suggest a longer timeout only if the overall deadline passed: per-step timeouts are not configurable.
        timed_out = isinstance(error, DeadlineExceeded) and time.monotonic() >= self.deadline.at
        syncing = isinstance(error, DeadlineExceeded) and WaitReason.REPLICA_SYNC in error.wait_reasons
        remedy = error.remedy or _remedy(advice(facts), late=timed_out, copies=syncing)
        # The message already starts with the instance name.
        where = "" if error.where == self.place.instance else error.where
        return ConvergeFailed(f"{self.place.instance} is {final_phase}: {message}", where=where, remedy=remedy)

    def write(self) -> None:
        """Write the status ConfigMap. A failure is only reported, because it must not stop the update."""
        try:
            write_status(self.api, self.place.namespace, self.place.instance, self.place.owner, self.status)
        except KubeError as error:
            self.tell(f"the status could not be written: {error}")


def _remedy(advised: Sequence[str], *, late: bool, copies: bool) -> str:
    """Return a remedy for an error that has none.

    `advised` holds the remedies for Pod problems, `late` is whether the update timed out, and `copies` is whether a
    replica was still synchronizing.
    """
    if late and not advised:
        return f"{_BUFFER_REMEDY if copies else 'See whether something named here is to be corrected.'} {MORE_TIME}"
    actions = "; ".join(advised) or "correct what is named here"
    return f"{actions[0].upper()}{actions[1:]}. Then run it again; what was done is kept."
