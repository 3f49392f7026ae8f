"""Warning Events on the agent's own Pod."""

from __future__ import annotations

import threading
import time

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.events import WARNING, record_event

EVENT_INTERVAL_S = 60.0
"""Seconds before the same Event is recorded again, in case its cause keeps repeating."""


class PodEvents:
    """The recorder of one part's Events. It logs a failure instead of raising."""

    def __init__(self, local: LocalMember, source: str) -> None:
        """Create the recorder. `source` labels log lines."""
        self._local, self._environment, self._source = local, local.environment, source
        self._recent: dict[str, float] = {}  # The time of each Event, by message.

    def warn(self, reason: str, line: str) -> None:
        """Log a warning, and record it as an Event unless the same one is less than `EVENT_INTERVAL_S` old.

        Does not wait for the API server, so that an outage of it cannot hold up the caller's repair.
        """
        self._local.log.warning(self._source, line)
        now = time.monotonic()
        recent = {text: at for text, at in self._recent.items() if now - at < EVENT_INTERVAL_S}
        self._recent = {line: now, **recent}
        if line not in recent:
            message = f"{self._environment.member}: {line}"
            threading.Thread(target=self.record, args=(reason, message), name="event", daemon=True).start()

    def record(self, reason: str, message: str) -> None:
        """Record an Event, and wait for the API server."""
        path = path_of("v1", "pods", self._environment.namespace, self._environment.pod)
        try:
            api = self._local.api()
            pod = {"apiVersion": "v1", "kind": "Pod", **api.get(path)}
            record_event(api, pod, kind=WARNING, reason=reason, message=message, create_only=True)
        except KubeError as error:
            self._local.log.warning(self._source, f"cannot record the Event: {error.problem}")
