"""The agent's thread that replicates a source, and the route through which `pulumi up` reads its reports (ADR 27)."""

import json
import threading
import time

from valkeyctl.agent.http import Request, Response
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.source.report import Demand
from valkeyctl.agent.threads import Worker
from valkeyctl.kube.records.serialization import encode
lazy from valkeyctl.agent.source.follower import SourceFollower

SOURCE_INTERVAL_S = 1.0
"""Seconds between passes that no request has started."""
DEMAND_TIMEOUT_S = 1.5
"""Seconds after which a request for a new observation gets the previous one."""
AWAIT_FENCE_S = 5.0
"""Seconds for which a promotion counts as waiting after its last request. A killed update sends no more."""


class SourceLoop:
    """The loop that replicates a source: a server outside the instance, as in a standby or a live migration.

    `SourceFollower` does the work. Most instances have no source, so it is imported on first use (ADR 11).
    """

    def __init__(self, local: LocalMember, reporter: StatusReporter, group: ReplicationGroup) -> None:
        self._local = local
        self._reporter = reporter
        self._group = group
        self._follower: SourceFollower | None = None
        self._requested = False
        self._wake = threading.Event()
        self._finished = threading.Condition()
        self._last_pass_began_at = float("-inf")
        self._awaits_fence_until = float("-inf")

    def run(self, worker: Worker) -> None:
        """Run passes while the instance may have a source, until the agent stops."""
        while worker.keep_running():
            self._wake.wait(SOURCE_INTERVAL_S)
            self._wake.clear()
            is_following = self._follower is not None and self._follower.is_active
            if self._requested or self._group.desired.has_source or is_following:
                self._run_pass()

    def _run_pass(self) -> None:
        if self._follower is None:
            self._follower = SourceFollower(self._local, self._reporter, self._group)
        began_at = time.monotonic()
        requested, self._requested = self._requested, False
        self._follower.run_pass(refresh=requested, awaits_fence=began_at < self._awaits_fence_until)
        with self._finished:
            self._last_pass_began_at = began_at
            self._finished.notify_all()

    def handle_request(self, request: Request) -> Response:
        """Respond with the latest `SourceReport`, or with `null`. The report has no secret, so it needs no signature.

        A request also makes the next pass read the desired state, whose mounted copy can be a minute old. One with a
        signed `Demand` starts that pass at once, and waits for it.
        """
        received_at = time.monotonic()
        demand = Demand.verified(request.body, self._local.files.passwords()) if request.body else None
        if demand is Demand.AWAIT_FENCE:
            self._awaits_fence_until = received_at + AWAIT_FENCE_S
        self._requested = True
        if demand is not None:
            self._wake.set()
            with self._finished:
                self._finished.wait_for(lambda: self._last_pass_began_at >= received_at, DEMAND_TIMEOUT_S)
        report = None if self._follower is None else self._follower.report()
        return Response(200, f"{json.dumps(encode(report))}\n".encode(), {"Content-Type": "application/json"})
