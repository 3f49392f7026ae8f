"""The two records of a bootstrap: its progress in the status, and the lockout in the desired-state ConfigMap (ADR 29).

The lockout has a key of its own, because it must reach the Pods of a new instance before there is a desired state.
Pods can write the progress but not the lockout, so only the lockout permits a Job to discard data.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import TYPE_CHECKING

from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import LOCKOUT_KEY
from valkeyctl.kube.records.desired_state import desired_state_path
from valkeyctl.kube.records.serialization import JSON_KEY

if TYPE_CHECKING:
    from valkeyctl.kube.api.client import Api

_DISCARD_KEY = "discard"


class BootstrapState(StrEnum):
    """The stage of a bootstrap. The Job records `CHECKED`, `STARTED` and `VERIFIED`, and `pulumi up` the others."""

    #: No data has been changed yet.
    PENDING = "Pending"
    #: The origin of a restore in place is intact and fits. No data has been changed yet.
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
        keys: The number of copied keys, once they are verified.
        warnings: The findings of the verification, for the update that reports the result.
        token: `bootstrap.inPlace.token` of the request, or "".
        used_tokens: The tokens of all requests so far, including this one. None of them starts another restore.
        was_serving: The instance had been Ready before the request, so it may have clients.
        safety_backup: The name of the backup of the data that the request replaces, or "".
    """

    state: BootstrapState
    origin: str
    backup: str = ""
    keys: int = 0
    warnings: tuple[str, ...] = ()
    token: str = ""
    used_tokens: tuple[str, ...] = field(default=(), metadata={JSON_KEY: "usedTokens"})
    was_serving: bool = field(default=False, metadata={JSON_KEY: "wasServing"})
    safety_backup: str = field(default="", metadata={JSON_KEY: "safetyBackup"})

    @property
    def is_active(self) -> bool:
        """Whether `pulumi up` has work left."""
        return self.state not in (BootstrapState.COMPLETE, BootstrapState.CANCELED)

    @property
    def is_preparing(self) -> bool:
        """Whether the request is active, and has not changed any data yet."""
        return self.state in (BootstrapState.PENDING, BootstrapState.CHECKED)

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


class LockoutState(Enum):
    """What `pulumi up` has recorded about the clients' access to the data."""

    #: There has been no lockout since the desired-state ConfigMap was created.
    UNKNOWN = auto()
    ENDED = auto()
    ACTIVE = auto()
    #: No client has had access since `pulumi up` found the instance empty, or had consent to replace its data.
    DISCARDABLE = auto()


def parse_lockout(config_map: Object | None) -> bool | None:
    """Return whether a desired-state ConfigMap locks clients out, or None if it is missing or lacks the key."""
    value = ((config_map or {}).get("data") or {}).get(LOCKOUT_KEY)
    return None if value is None else value == "true"


def read_lockout(api: Api, namespace: str, instance: str) -> LockoutState:
    """Return the state of the lockout. Raises KubeError."""
    config_map = api.find(desired_state_path(namespace, instance)) or {}
    if not (locked := parse_lockout(config_map)):
        return LockoutState.UNKNOWN if locked is None else LockoutState.ENDED
    return LockoutState.DISCARDABLE if _DISCARD_KEY in config_map["data"] else LockoutState.ACTIVE


def write_lockout(api: Api, namespace: str, instance: str, *, locked: bool, discardable: bool = False) -> None:
    """Instruct the agents to lock clients out, or to admit them. Idempotent. Raises KubeError.

    `discardable` permits the bootstrap Job to discard all data, until the next call.
    """
    data = {LOCKOUT_KEY: "true" if locked else "false", _DISCARD_KEY: "true" if discardable else None}
    api.merge(desired_state_path(namespace, instance), {"data": data})
