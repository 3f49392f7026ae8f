"""The records between `pulumi up` and the Job that follows a source (ADR 36).

The request is in the desired-state ConfigMap, which no Pod can write. The answer is in the Job's own log, which no
other Pod can forge. The report is in the Jobs' ConfigMap, for `status`, the metrics and the Job's next Pod.
"""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum

from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.dataplane.replication.model import History
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import FOLLOW_KEY
from valkeyctl.kube.records.desired_state import desired_state_path
from valkeyctl.kube.records.lockout import LockoutState, lockout_state
from valkeyctl.kube.records.serialization import JSON_KEY, decode, encode

#: Seconds after which the Job counts as stopped if it has written no report.
REPORT_TIMEOUT_S = 60.0


class Goal(StrEnum):
    """The condition under which the Job answers a request."""

    #: The instance has all writes up to the request.
    CATCH_UP = "CatchUp"
    #: The source is quiet, and the instance has the same data.
    VERIFY = "Verify"
    #: The same for a source that has locked its clients out, which needs no time to count as quiet.
    VERIFY_FENCED = "VerifyFenced"


@dataclass(frozen=True)
class FollowRequest:
    """The Job's permission to write to the instance, and what an update waits for. `id` is unique."""

    id: str
    goal: Goal


@dataclass(frozen=True)
class Failure:
    """The parts of an error."""

    what: str
    cause: str
    remedy: str


@dataclass(frozen=True, kw_only=True)
class FollowAnswer:
    """The Job's answer to the request with the ID `request`.

    Attributes:
        keys: The number of keys in the instance.
        positions: The position of each primary in its replication stream when the copy was verified.
        failure: Why the goal cannot be reached, or None if it has been.
        loss: See `FollowReport`.
    """

    request: str = ""
    keys: int = 0
    warnings: tuple[str, ...] = ()
    positions: tuple[History, ...] = ()
    failure: Failure | None = None
    loss: str = ""


@dataclass(frozen=True, kw_only=True)
class FollowReport:
    """The state of the copy. Times are Unix times on the Job's Kubernetes node, or 0.

    Attributes:
        origin: The source that `histories` belong to.
        histories: The key count of each of the source's servers, by its replication ID.
        keys: The number of keys in the instance.
        backlog: The number of keys that wait: changed ones, and during a pass those that it has not reached.
        current_at: The time up to which the instance has all writes, apart from large keys in the backlog.
        idle_s: The seconds since the source's last write.
        problem: Why the last session has ended, or "" while one is running.
        loss: Why the source no longer has the data that was copied, or "". The Job then leaves the instance unchanged.
    """

    origin: str = ""
    histories: Mapping[str, int] = field(default_factory=dict[str, int])
    keys: int = 0
    backlog: int = 0
    current_at: float = field(default=0.0, metadata={JSON_KEY: "currentAt"})
    idle_s: int = field(default=0, metadata={JSON_KEY: "idleSeconds"})
    problem: str = ""
    loss: str = ""
    reported_at: float = field(default=0.0, metadata={JSON_KEY: "reportedAt"})

    @property
    def obstacle(self) -> str:
        """Why the instance does not follow its source now, or ""."""
        if time.time() - self.reported_at > REPORT_TIMEOUT_S:
            return f"its Job has not reported for more than {REPORT_TIMEOUT_S:g} s"
        return self.problem

    @property
    def lag_s(self) -> float | None:
        """The age of the copy: when it was reported, or now if nothing is copied. None before the first whole copy."""
        if not self.current_at:
            return None
        return max(0.0, (time.time() if self.obstacle else self.reported_at) - self.current_at)

    def describe(self) -> str:
        """Return the backlog and the age of the copy, with any obstacle, as a clause."""
        age = "the first copy is not complete" if self.lag_s is None else f"{format_age(self.lag_s)} behind"
        if self.obstacle:
            return f"{age}; {self.obstacle}"
        writes = f"no writes for {self.idle_s} s" if self.idle_s else "accepting writes"
        return (
            f"{pluralize(self.keys, 'key')} copied, backlog {pluralize(self.backlog, 'key')}, {age}; source: {writes}"
        )


def read_follow_request(api: Api, namespace: str, instance: str) -> FollowRequest | None:
    """Return the request, or None if the Job may not write to the instance. Raises KubeError."""
    config_map = api.find(desired_state_path(namespace, instance)) or {}
    if lockout_state(config_map) is LockoutState.DISCARDABLE:
        with suppress(KeyError, ValueError):
            return decode(FollowRequest, json.loads(config_map["data"][FOLLOW_KEY]))
    return None


def write_follow_request(api: Api, namespace: str, instance: str, request: FollowRequest | None) -> None:
    """Replace or withdraw the request. Idempotent. Raises KubeError."""
    value = None if request is None else json.dumps(encode(request))
    api.merge(desired_state_path(namespace, instance), {"data": {FOLLOW_KEY: value}})
