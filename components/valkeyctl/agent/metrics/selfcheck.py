"""The agent's check of what it needs only in a failover, and the replacement of a rejected token (ADR 11).

A check runs only when `valkeyctl status`, `pulumi up` or a scrape needs its result. It changes nothing: its writes are
dry runs, which pass through authorization and admission like real ones.
"""

import json
import math
import re
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from http import HTTPStatus

from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.http import Request, Response
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.threads import Threads
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import SHORT_WRITE_TIMEOUT_S, Api
from valkeyctl.kube.api.credentials import substitute_token
from valkeyctl.kube.api.errors import ApiConflictError, ApiForbiddenError, ApiNotFoundError, KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.endpointslices import slice_path
from valkeyctl.kube.labels import CLUSTER, primary_service_name, system_secret_name
from valkeyctl.kube.leases.primary import primary_lease_path
from valkeyctl.kube.pods.discovery import is_ready
from valkeyctl.kube.records.desired_state import read_desired_state

SOURCE = "self-check"
API_TIMEOUT_S = 3.0
PEER_TIMEOUT_S = 1.0
REUSE_S = 10.0
"""Seconds for which a passed check answers requests, so that `status --watch` does not flood the API server."""
INTERVAL_S, RETRY_S = 300.0, 30.0
"""Seconds between the checks that scrapes start: after one that has passed, and after one that has failed."""
LASTING_S = 120.0
"""Seconds for which every check must fail before the metric changes. A restart of the API server is shorter."""
_TOKEN = re.compile(rb"[\w.~+/=-]{1,16384}")
"""The characters of a bearer token (RFC 6750). A ServiceAccount token has 1 to 2 kB."""


class Problem(StrEnum):
    """The reasons for which an agent could not do its part in a failover."""

    TOKEN = "TokenRejected"  # noqa: S105 - a reason, not a token
    PERMISSION = "PermissionDenied"
    API = "ApiServerUnavailable"
    PEER = "PeerUnreachable"
    SENTINELS = "SentinelsUnavailable"
    HUNG = "AgentHung"


class SelfCheck:
    """The check, and its latest result. Thread-safe."""

    def __init__(self, local: LocalMember, peers: Peers, threads: Threads, mode: FailoverMode | None) -> None:
        self._local = local.with_own_api()
        self._env = local.environment
        self._peers = peers
        self._threads = threads
        self._mode = mode
        self._lock = threading.Lock()
        self._checked_at = -math.inf
        self._failing_since = math.inf

    def respond(self, request: Request) -> Response:
        """Respond with a JSON map from each `Problem` to its description. A request body is a token to adopt first.

        The response has no secret, so the request needs no signature.
        """
        if request.body:
            if not _TOKEN.fullmatch(request.body):
                return Response(HTTPStatus.BAD_REQUEST, b"the body must be a token\n")
            self._adopt_token(request.body.decode())
        return Response(200, json.dumps(self._check(REUSE_S)).encode(), {"Content-Type": "application/json"})

    def is_ready(self) -> bool:
        """Return False if every check has failed for `LASTING_S`. Starts a check if one is due, and never blocks."""
        interval_s = INTERVAL_S if self._failing_since == math.inf else RETRY_S
        if time.monotonic() - self._checked_at >= interval_s and not self._lock.locked():
            threading.Thread(target=self._check, args=(interval_s,), name=SOURCE, daemon=True).start()
        return self._checked_at - self._failing_since < LASTING_S

    def _check(self, reuse_s: float) -> Mapping[Problem, str]:
        with self._lock:
            if self._failing_since == math.inf and time.monotonic() - self._checked_at < reuse_s:
                return {}
            problems = dict(self._find_problems())
            self._checked_at = time.monotonic()
            self._failing_since = min(self._failing_since, self._checked_at) if problems else math.inf
        if problems:
            self._local.log.warning(SOURCE, f"not ready for a failover: {'; '.join(problems.values())}")
        return problems

    def _find_problems(self) -> Iterator[tuple[Problem, str]]:
        try:
            api = self._local.api().with_timeout(API_TIMEOUT_S)
            self._try_requests(api)
            if denied := self._denied_verbs(api):
                yield Problem.PERMISSION, f"the Role lacks {', '.join(denied)} on EndpointSlices"
            if silent := self._unreachable_peers(api):
                port = self._env.agent_port
                yield Problem.PEER, f"no valid response from {', '.join(map(str, silent))} on port {port}"
        except ApiForbiddenError as error:
            if error.status == HTTPStatus.UNAUTHORIZED:
                yield Problem.TOKEN, "the API server rejects the ServiceAccount token"
            else:
                yield Problem.PERMISSION, error.cause
        except KubeError as error:
            yield Problem.API, error.problem
        if self._mode is not None and (problem := self._mode.failover_problem()):
            yield Problem.SENTINELS, problem
        is_alive, late_threads = self._threads.alive()
        if not is_alive:
            yield Problem.HUNG, late_threads

    def _try_requests(self, api: Api) -> None:
        """Send the requests of a failover, with the writes as dry runs. Raises KubeError."""
        env = self._env
        paths = [path_of("coordination.k8s.io/v1", "leases", env.namespace, env.instance)]
        if env.automatic_failover_s is not None:
            paths.append(primary_lease_path(env.namespace, env.instance))
        if env.architecture != CLUSTER:
            paths.append(slice_path(env.namespace, primary_service_name(env.instance)))

        def try_write(path: str) -> None:
            # The agents recreate a missing object, and a conflict is detected only after authorization.
            with suppress(ApiNotFoundError, ApiConflictError):
                api.with_timeout(SHORT_WRITE_TIMEOUT_S).replace(f"{path}?dryRun=All", api.get(path))

        with ThreadPoolExecutor(len(paths)) as pool:  # In sequence, slow writes would outlast the caller's timeout.
            list(pool.map(try_write, paths))
        env.discovery(api, [Member(0, 0)]).pods()  # Not this Pod, to which a scale-in may have revoked access.

    def _denied_verbs(self, api: Api) -> list[str]:
        """Return the missing verbs for finding the slice of `-rw`, and for recreating it after its Pod was deleted."""
        env = self._env
        slices = {"namespace": env.namespace, "group": "discovery.k8s.io", "resource": "endpointslices"}
        name = primary_service_name(env.instance)
        needed = {} if env.architecture == CLUSTER else {"list": "", "create": name, "patch": name}
        return [verb for verb, name in needed.items() if not api.is_allowed(verb=verb, name=name, **slices)]

    def _unreachable_peers(self, api: Api) -> list[Member]:
        """Return the shard's members whose Pod is Ready, but whose agent gives no signed response. Raises KubeError."""
        env = self._env
        peers = self._peers
        state = read_desired_state(api, env.namespace, env.instance)
        shard = {member for member in (state.members if state else ()) if member.shard == env.member.shard}
        if not (silent := shard - {env.member, *peers.query(shard, PEER_TIMEOUT_S)}):
            return []
        # As in a failover, the address of a silent peer is looked up again.
        discovery = env.discovery(api, sorted({env.member, *silent}), skip_forbidden=True)
        addresses = {member: endpoint.address for member, endpoint in discovery().items()}
        peers.update_addresses(addresses)
        ready = silent & addresses.keys() & {discovery.member_of(pod) for pod in discovery.pods() if is_ready(pod)}
        return sorted(ready - peers.query(ready, PEER_TIMEOUT_S).keys())

    def _adopt_token(self, token: str) -> None:
        """Use `token` until the kubelet renews the mounted one, if only `token` can read the system Secret.

        Whoever can read that Secret controls the instance already, so the token itself authorizes the request.
        """
        own = self._local.api()
        with self._lock:
            if not self._reads_secret(own) and self._reads_secret(Api(replace(own.target, user={"token": token}))):
                substitute_token(own.target, token)
                self._local.log.info(SOURCE, "using a new token until the kubelet renews the mounted one")

    def _reads_secret(self, api: Api) -> bool:
        path = path_of("v1", "secrets", self._env.namespace, system_secret_name(self._env.instance))
        with suppress(KubeError):
            return bool(api.with_timeout(API_TIMEOUT_S).get(path))
        return False
