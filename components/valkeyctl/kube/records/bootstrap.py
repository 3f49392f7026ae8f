"""The progress of a bootstrap, which the status ConfigMap stores (ADR 29)."""

from dataclasses import dataclass, field, replace
from enum import StrEnum

from valkeyctl.dataplane.replication.model import History
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.records.serialization import JSON_KEY


class BootstrapState(StrEnum):
    """The stage of a bootstrap. The Job reports `STARTED` and `VERIFIED`, and `pulumi up` records the others."""

    #: No data has been changed yet.
    PENDING = "Pending"
    #: The origin for an existing instance is intact and fits. No data has been changed yet.
    CHECKED = "Checked"
    #: The Job has begun to change the data, so the dataset is partial.
    STARTED = "Started"
    #: The primaries have all keys. Clients may still be locked out.
    VERIFIED = "Verified"
    COMPLETE = "Complete"
    #: A restore in place was withdrawn, or failed before it changed data.
    CANCELED = "Canceled"


@dataclass(frozen=True)
class BootstrapRecord:
    """The progress of the latest request to fill an instance. See docs/how-to/restore.md.

    Attributes:
        origin: The data that the spec requests, such as "the latest backup in s3://backups/prod/sessions".
        backup: The name of the backup that the Job selected, or "".
        written_at: When that backup or the RDB file was written, in RFC 3339 format, or "".
        keys: The number of copied keys, once they are verified.
        warnings: The findings of the verification, for the update that reports the result.
        positions: While the state is `VERIFIED`, the replication offset of each primary when its keys were counted.
        token: `bootstrap.inPlace.token` of the request, or "".
        used_tokens: The tokens of all requests so far, including this one. None of them starts another restore.
        was_serving: The instance had been Ready before the request, so it may have clients.
        safety_backup: The name of the backup of the data that the request replaces, or "".
        follows: The Job keeps copying until `bootstrap` is removed. The state is `STARTED` until then (ADR 36).
        has_copy: Such a Job has copied every key at least once.
    """

    state: BootstrapState
    origin: str
    backup: str = ""
    written_at: str = field(default="", metadata={JSON_KEY: "writtenAt"})
    keys: int = 0
    warnings: tuple[str, ...] = ()
    positions: tuple[History, ...] = ()
    token: str = ""
    used_tokens: tuple[str, ...] = field(default=(), metadata={JSON_KEY: "usedTokens"})
    was_serving: bool = field(default=False, metadata={JSON_KEY: "wasServing"})
    safety_backup: str = field(default="", metadata={JSON_KEY: "safetyBackup"})
    follows: bool = False
    has_copy: bool = field(default=False, metadata={JSON_KEY: "hasCopy"})

    def with_progress(self, report: BootstrapRecord | None) -> BootstrapRecord:
        """Return the record with the Job's `report`, which is untrusted: it can only advance an unfinished request."""
        if report is None:
            return self
        is_same_request = (report.origin, report.token) == (self.origin, self.token)
        # A source that is followed may be written again, so only the update that admits the clients verifies its copy.
        is_verified = report.state is BootstrapState.VERIFIED and not self.follows
        is_progress = report.state is BootstrapState.STARTED or is_verified
        is_unfinished = self.is_preparing or self.state is BootstrapState.STARTED
        if not (is_same_request and is_progress and is_unfinished):
            return self
        return replace(
            self,
            state=report.state,
            backup=self.backup or report.backup,
            written_at=report.written_at,
            keys=report.keys,
            warnings=report.warnings,
            positions=report.positions,
        )

    @property
    def is_active(self) -> bool:
        """Whether `pulumi up` has work left."""
        return self.state not in (BootstrapState.COMPLETE, BootstrapState.CANCELED)

    @property
    def is_preparing(self) -> bool:
        """Whether the request is active, and has not changed any data yet."""
        return self.state in (BootstrapState.PENDING, BootstrapState.CHECKED)

    @property
    def is_following(self) -> bool:
        """Whether the instance has a whole copy of its source, and waits for the cutover."""
        return self.state is BootstrapState.STARTED and self.follows and self.has_copy

    @property
    def is_in_place(self) -> bool:
        """Whether the request replaces existing data. For a new instance, a token makes no difference."""
        return bool(self.token) and self.was_serving

    @property
    def condition(self) -> Condition:
        """The condition Bootstrapped of an active bootstrap."""
        lockout = "may be" if self.is_preparing else "are"
        message = (
            f"the restore of {self.origin} is not complete, and clients {lockout} locked out; `pulumi up` resumes it"
        )
        return Condition("Bootstrapped", Status.FALSE, str(self.state), message)
