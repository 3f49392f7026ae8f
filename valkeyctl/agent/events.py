"""Warning Events on the agent's own Pod."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log

if TYPE_CHECKING:
    from valkeyctl.kube.api.client import Api

EVENT_INTERVAL_S = 60.0
"""Seconds before the same Event is recorded again, in case its cause keeps repeating."""


class PodEvents:
    """The recorder of one part's Events. Its methods block on the API server, and log a failure instead of raising."""

    def __init__(self, environment: Environment, api: Callable[[], Api | None], log: Log, source: str) -> None:
        """Create the recorder. `api` returns the client or None, or raises KubeError. `source` labels log lines."""
        self._environment, self._api, self._log, self._source = environment, api, log, source
        self._recent: dict[str, float] = {}  # The time of each Event, by message.

    def warn(self, reason: str, line: str) -> None:
        """Log a warning, and record it as an Event unless the same one is less than `EVENT_INTERVAL_S` old."""
        self._log.warning(self._source, line)
        now = time.monotonic()
        recent = {text: at for text, at in self._recent.items() if now - at < EVENT_INTERVAL_S}
        self._recent = {line: now, **recent}
        if line not in recent:
            self.record(reason, f"{self._environment.member}: {line}")

    def record(self, reason: str, message: str) -> None:
        """Record an Event."""
        from valkeyctl.kube.api.errors import KubeError  # noqa: PLC0415
        from valkeyctl.kube.api.objects import path_of  # noqa: PLC0415 - slow import
        from valkeyctl.kube.records.events import WARNING, record_event  # noqa: PLC0415

        path = path_of("v1", "pods", self._environment.namespace, self._environment.pod)
        try:
            if (api := self._api()) is not None:
                pod = {"apiVersion": "v1", "kind": "Pod", **api.get(path)}
                record_event(api, pod, kind=WARNING, reason=reason, message=message, create_only=True)
        except KubeError as error:
            self._log.warning(self._source, f"cannot record the Event: {error.problem}")
