"""The thread and the HTTP route of replication from a source. Both are idle in an instance that has none.

The server's start waits for this module, so the follower is imported only when it is needed.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from valkeyctl.agent.http import Request, Response
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.status.reporter import StatusReporter
from valkeyctl.agent.threads import Worker
from valkeyctl.kube.records.serialization import encode

if TYPE_CHECKING:
    from valkeyctl.agent.source.follower import SourceFollower

INTERVAL_S = 1.0
"""Seconds between passes."""


class SourceLoop:
    """The runner of the `SourceFollower`, which it creates on first use."""

    def __init__(self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup) -> None:
        self._local, self._reporter, self._group = local, reporter, group
        self._follower: SourceFollower | None = None
        self._requested = False

    def run(self, worker: Worker) -> None:
        """Run a pass every `INTERVAL_S` seconds while the instance may have a source, until the agent stops."""
        while worker.keep_running(INTERVAL_S):
            if self._requested or self._group.desired.has_source or (self._follower and self._follower.is_active):
                from valkeyctl.agent.source.follower import SourceFollower  # noqa: PLC0415 - slow import

                requested, self._requested = self._requested, False
                self._follower = self._follower or SourceFollower(self._local, self._reporter, self._group)
                self._follower.run_pass(refresh=requested)

    def handle_request(self, _request: Request) -> Response:
        """Respond with the latest `SourceReport`, or with `null`. The report has no secret, so it needs no signature.

        A request also makes the next pass read the desired state, whose mounted copy can be a minute old.
        """
        self._requested = True
        report = None if self._follower is None else self._follower.report()
        return Response(200, f"{json.dumps(encode(report))}\n".encode(), {"Content-Type": "application/json"})
