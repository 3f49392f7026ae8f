"""The records in the status with which the agents detect and report a loss of data (ADR 8)."""

import datetime
from dataclasses import dataclass, field

from valkeyctl.dataplane.model import one_line
from valkeyctl.kube.api.objects import age_s
from valkeyctl.kube.records.serialization import JSON_KEY

LOSS_WARNING_S = 24 * 3600
"""Seconds for which `valkeyctl status`, previews and updates repeat the warning about a loss."""
_MAX_CAUSE_LENGTH = 400


@dataclass(frozen=True)
class ShardContents:
    """The `run_id` of the server that was last a shard's primary, and whether it had keys."""

    run_id: str = field(default="", metadata={JSON_KEY: "runId"})
    has_keys: bool = field(default=False, metadata={JSON_KEY: "hasKeys"})


@dataclass(frozen=True)
class LostWrites:
    """A loss of writes that the server in `pod` had acknowledged. `time` is when it was found, in RFC 3339 format."""

    time: str
    pod: str
    cause: str

    def __post_init__(self) -> None:
        if datetime.datetime.fromisoformat(self.time).tzinfo is None:
            raise ValueError("the time has no UTC offset")

    @property
    def is_recent(self) -> bool:
        """Whether the warning is still shown."""
        return age_s(self.time) < LOSS_WARNING_S

    @property
    def warning(self) -> str:
        """The text of the Event and of the warnings."""
        cause = one_line(self.cause, _MAX_CAUSE_LENGTH).rstrip(".")
        return (
            f"DATA LOSS: writes that {self.pod} had acknowledged were lost at {self.time}: {cause}. "
            "See docs/troubleshooting.md#acknowledged-writes-were-lost."
        )
