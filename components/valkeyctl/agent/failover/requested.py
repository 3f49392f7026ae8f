"""The switchover that `valkeyctl` and `pulumi up` request from the primary's agent, in every topology (ADR 14).

The agent runs it as it does before its Pod stops. The caller therefore needs one round trip, however many the
switchover takes, and the switchover ends cleanly even if the caller is interrupted.
"""

import json
import threading
import time
from collections.abc import Callable
from http import HTTPStatus

from valkeyctl.agent.env import PRESTOP_SWITCHOVER_S
from valkeyctl.agent.failover.disk import Switchover
from valkeyctl.agent.failover.switchover import POLL_TIMEOUT_S, SwitchoverRequest
from valkeyctl.agent.http import Request, Response
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.state import in_sync_replicas
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.switchover import FENCE_S
from valkeyctl.kube.api.errors import ApiConflictError, KubeError
from valkeyctl.kube.endpointslices import dry_run_write
from valkeyctl.kube.labels import CLUSTER
from valkeyctl.kube.records.delegation import DelegationResult, PromotionRequest
from valkeyctl.kube.records.serialization import encode

VALID_S = 8.0
"""Seconds after `issued_at` within which the agent starts a switchover."""
_SOURCE = "switchover"


class ReplayGuard:
    """The check that a signed request is recent, and is used only once. Not thread-safe."""

    def __init__(self) -> None:
        self._last_issued_at = time.time()  # A previous agent process may have accepted any earlier request.

    def accept(self, issued_at: float) -> None:
        """Record a request as used. Raises ValkeyctlError unless it is new and recent."""
        is_recent = abs(time.time() - issued_at) <= VALID_S
        if not is_recent or issued_at <= self._last_issued_at:
            raise ValkeyctlError("the request has expired or was already used")
        self._last_issued_at = issued_at


class RequestedSwitchover:
    """The HTTP handler that runs one switchover at a time. `member_at` returns the member that has a host."""

    def __init__(self, local: LocalMember, switchover: Switchover, member_at: Callable[[str], Member | None]) -> None:
        self._local = local
        self._switchover = switchover
        self._member_at = member_at
        self._lock = threading.Lock()
        self._replays = ReplayGuard()

    def respond(self, request: Request) -> Response:
        """Switch over, and respond with a `DelegationResult`. The status 403 means that nothing changed."""
        try:
            requested = PromotionRequest.verified(request.body, self._local.files.passwords())
        except ValueError as error:
            return Response(HTTPStatus.FORBIDDEN, f"{error}\n".encode())
        result = DelegationResult()
        with self._lock:
            try:
                self._switch_over(requested)
            except ValkeyctlError as error:
                self._local.log.warning(_SOURCE, f"switchover to {requested.target} failed: {error.problem}")
                result = DelegationResult(error.problem)
        return Response(HTTPStatus.OK, json.dumps(encode(result)).encode(), {"Content-Type": "application/json"})

    def _switch_over(self, requested: PromotionRequest) -> None:
        """Return once the local server is a replica. Raises ValkeyctlError."""
        local = self._local
        if requested.primary != local.environment.member:
            raise ValkeyctlError("the request is for another member")
        self._replays.accept(requested.issued_at)
        if local.in_prestop.is_set():
            raise ValkeyctlError("the primary's Pod is stopping, and switches over by itself")
        self._require_routing()
        state = local.monitor.refresh(POLL_TIMEOUT_S)
        target = in_sync_replicas(state, self._member_at).get(requested.target)
        if target is None:
            raise ValkeyctlError(f"{requested.target} is not an online replica of {requested.primary}")
        excluded = frozenset(replica.at for replica in state.online_replicas) - {target.at}
        local.log.info(_SOURCE, f"switching over to {requested.target} on request")
        deadline = time.monotonic() + PRESTOP_SWITCHOVER_S
        outcome = self._switchover.switch_over(SwitchoverRequest(deadline, excluded, server_stays=True))
        if not local.monitor.refresh(POLL_TIMEOUT_S).is_replica:
            raise ValkeyctlError(outcome)

    def _require_routing(self) -> None:
        """Raise ValkeyctlError unless a replication group's `-rw` can be changed while its clients wait."""
        env = self._local.environment
        if env.architecture == CLUSTER:
            return
        try:
            dry_run_write(self._local.with_own_api().api().with_timeout(FENCE_S), env.namespace, env.instance)
        except ApiConflictError:
            return  # Another agent has just written the slice.
        except KubeError as error:
            raise ValkeyctlError("the Services could not follow", cause=error.problem) from error
