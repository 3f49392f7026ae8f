"""Progress reporting of one update: log lines, Events and the status ConfigMap."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from valkeyctl.dataplane.cluster.conditions import Condition, Phase
from valkeyctl.dataplane.cluster.reconcile import Deadline
from valkeyctl.dataplane.errors import DeadlineExceeded, Interrupted, ValkeyctlError, WaitReason
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.kube.client import Api
from valkeyctl.kube.errors import KubeError, LeaseHeld
from valkeyctl.kube.pod_diagnosis import advice, trouble, with_pods
from valkeyctl.kube.pods import PodFacts
from valkeyctl.kube.status import Declared, FailureDetails, InstanceStatus, Recorder, write_status
from valkeyctl.operations.props import Place

# ----------------------------------------------------------------------------------------------------------------------
# The interface to the Pulumi engine.


class Engine(Protocol):
    """The part of the Pulumi engine that operations use. `providers.pulumi_compat.Engine` implements it."""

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
# What one `up` tells of its work on an instance, whatever its architecture: lines, Events, and the status.

_BAD = (Phase.DEGRADED, Phase.FAILED, Phase.UNREACHABLE)
MORE_TIME = "Run it again: it goes on from here. `timeoutSeconds` gives it more time."
"""What to do where only the time was too short."""
_MORE_ROOM = (
    "A replica that copies everything again and again, under heavy writes, needs more room for them: a larger memory "
    "limit, or `client-output-buffer-limit` below `config`."
)


class ConvergeFailed(ValkeyctlError):  # noqa: N818 - reads as what happened
    """The declared state was not reached. Says why, which Pods are in trouble, and what to do."""


@dataclass
class ProgressReporter:
    """Of one run, which works until `deadline`. `tell` takes progress lines, each of which the next one replaces."""

    api: Api
    place: Place
    engine: Engine
    tell: Callable[[str], None]
    recorder: Recorder
    deadline: Deadline
    status: InstanceStatus = field(default_factory=lambda: InstanceStatus(str(Phase.INITIALIZING)))
    _done: tuple[str, ...] = ()
    _told: str = ""

    def begin(self, before: InstanceStatus | None, declared: Declared, *, formed: bool, finished: bool) -> None:
        """Says that the work begins. What was true of the instance before stays until it is known better."""
        # That it was paused is over, whatever comes next.
        rested = before is not None and before.phase == Phase.PAUSED
        phase = before.phase if before and formed and before.phase and not rested else str(Phase.INITIALIZING)
        self.status = InstanceStatus(
            phase=phase,
            conditions=before.conditions if before and not rested else (),
            layout=before.layout if before else {},
            primaries=before.primaries if before else {},
            server_version=before.server_version if before else "",
            formed=formed,
            finished=finished,
            handed_over=before.handed_over if before else "",
            empty=before.empty if before else False,
            shards=before.shards if before else 0,
            declared=declared,
            # What is kept was seen then, and not now.
            observed_at=before.observed_at if before and not rested else "",
            observer=f"up of {self.place.owner}",
        )
        self.write()

    def keep(self, steps: Sequence[CompletedStep]) -> None:
        """Keeps steps that were done: in the output, in Events, in the status."""
        for step in steps:
            (self.engine.warn if step.discards_writes else self.engine.info)(step.message)
            self.recorder.step(step.message, step.shards)
        if steps:
            self._done = (*self._done, *(step.message for step in steps))
            self.status = replace(self.status, done=self._done)
            self.write()

    def progress(self, now: Progress, prefix: str = "", *, more_to_do: bool = False) -> None:
        """Shows a line, and keeps each step that was done. `more_to_do`: that all is right isn't the end of it."""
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
        """Takes note of what was seen at an end, for the status; nothing is written yet."""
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
        """Says that an `up` has come to its good end."""
        shards = self.status.declared.shards if self.status.declared else 0
        self.status = replace(self.status, finished=True, shards=shards)
        self.write()
        self.recorder.phase(str(phase), summary, bad=False)

    def end_badly(
        self, error: ValkeyctlError, phase: Phase, facts: Sequence[PodFacts], risk: str = ""
    ) -> ValkeyctlError:
        """Says why the declared state wasn't reached; returns what the user gets to read.

        `phase`: as it was seen in the end. `facts`: of the Pods, whose troubles are told. `risk`: what must not happen
        now.
        """
        # Servers go on moving slots though the time is over; any other phase would belie how this `up` ended.
        goes_on = phase is Phase.REBALANCING and isinstance(error, DeadlineExceeded)
        told = phase if phase in _BAD or goes_on else Phase.FAILED
        pod_problems, suffix = trouble(facts), f". {risk}" if risk else ""
        what = with_pods(error.what, pod_problems) + suffix
        failure = f"{what}. {error.remedy}".rstrip()
        details = FailureDetails(
            pod_problems=tuple(pod_problems), summary=f"{error.what}{suffix}. {error.remedy}".rstrip()
        )
        self.status = replace(
            self.status, phase=str(told), failure=failure, failure_of=self.status.observer, failure_details=details
        )
        self.write()
        self.recorder.phase(str(told), what, bad=True)
        if isinstance(error, LeaseHeld | Interrupted):
            return error
        # Single steps have less time, which nobody can give them more of.
        late = isinstance(error, DeadlineExceeded) and time.monotonic() >= self.deadline.at
        syncing = isinstance(error, DeadlineExceeded) and WaitReason.REPLICA_SYNC in error.wait_reasons
        remedy = error.remedy or _remedy(advice(facts), late=late, copies=syncing)
        # The instance is named in any case.
        where = "" if error.where == self.place.instance else error.where
        return ConvergeFailed(f"{self.place.instance} is {told}: {what}", where=where, remedy=remedy)

    def write(self) -> None:
        """Writes the status. It tells people; that it cannot be told must not stop what is being done."""
        try:
            write_status(self.api, self.place.namespace, self.place.instance, self.place.owner, self.status)
        except KubeError as error:
            self.tell(f"the status could not be written: {error}")


def _remedy(advised: Sequence[str], *, late: bool, copies: bool) -> str:
    """What to do about an error that doesn't say it itself. `advised`: what the Pods' troubles call for. `copies`: a
    replica wasn't in sync yet.
    """
    if late and not advised:
        return f"{_MORE_ROOM if copies else 'See whether something named here is to be corrected.'} {MORE_TIME}"
    todo = "; ".join(advised) or "correct what is named here"
    return f"{todo[0].upper()}{todo[1:]}. Then run it again; what was done is kept."
