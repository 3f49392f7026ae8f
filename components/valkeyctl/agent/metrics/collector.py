"""The metrics of a scrape: from the counters, the local member, the certificates and the instance's status."""

import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4, REGISTRY, disable_created_metrics, generate_latest
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from valkeyctl.agent import counters
from valkeyctl.agent.config.users import AppliedUsers
from valkeyctl.agent.config.watches import Watches
from valkeyctl.agent.http import SCRAPE_LIMITS, AgentHttpServer, Request, Response
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.metrics.selfcheck import SelfCheck
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.dataplane.connection.tls import CA_FILE, CERT_FILE, validity_periods
from valkeyctl.dataplane.view import Phase, Role, Status
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.labels import FOLLOW_KEY, MOVED_KEY, job_status_name, status_name
from valkeyctl.kube.records.follow import FollowReport
from valkeyctl.kube.records.status import InstanceStatus, parse_status

STATUS_SHARDS = 8
"""The number of shards whose agents report the instance's status.

The status grows with the number of shards, so sending each change to every agent would grow with its square.
"""


class StatusWatch:
    """The instance's status, from watches that the first scrape starts. Unscraped agents send no request for it."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._names = status_name(local.environment.instance), job_status_name(local.environment.instance)
        self._watches = Watches(local, "configmaps")
        self._lock = threading.Lock()

    def current(self) -> InstanceStatus | None:
        """Return the latest status, or None if none was received. Never blocks. Starts the watches unless they run."""
        with self._lock, suppress(KubeError):  # The config sync logs that there is no access to the API server.
            self._watches.watch(self._local.api(), set(self._names))
        status, jobs = map(self._watches.objects.get, self._names)
        return None if status is None else parse_status(status, jobs)


class AgentCollector(Collector):
    """The collector of all metrics. It waits for no request, so a hung server cannot delay a scrape."""

    def __init__(self, local: LocalMember, gate: StartupGate, status: StatusWatch, self_check: SelfCheck) -> None:
        self._environment = local.environment
        self._monitor = local.monitor
        self._gate = gate
        self._status = status
        self._self_check = self_check

    def respond(self, request: Request) -> Response:
        """Respond to a scrape with the metrics of the process and of this collector."""
        if request.method not in ("GET", "HEAD"):
            return Response(405, b"method not allowed: use GET\n", {"Allow": "GET"})
        body = generate_latest(REGISTRY) + generate_latest(self)
        return Response(200, body, {"Content-Type": CONTENT_TYPE_PLAIN_0_0_4})

    def collect(self) -> Iterator[Metric]:
        """Yield the current values."""
        yield from counters.REGISTRY.collect()
        yield from self._member_gauges()
        yield from self._certificate_gauges()
        if self._environment.member.shard < STATUS_SHARDS and (status := self._status.current()) is not None:
            yield from _status_gauges(status)
            yield from _follow_gauges(status.following)

    def _member_gauges(self) -> Iterator[GaugeMetricFamily]:
        state = self._monitor.state
        held_since = self._gate.held_since
        role = _role_of(state, self._environment.member_name)
        yield GaugeMetricFamily("valkey_agent_server_up", "Whether the local server answers commands.", state.serving)
        yield _gauge(
            "valkey_agent_role",
            "Whether the local server has this role. Both are 0 while it is down or has not joined its shard.",
            ["role"],
            {(one,): one is role for one in Role},
        )
        yield GaugeMetricFamily(
            "valkey_agent_replica_in_sync",
            "Whether the local server is a replica that is linked to its primary and has finished its full sync.",
            state.is_replica and not state.not_ready_reason and not state.primary_unreachable,
        )
        yield GaugeMetricFamily(
            "valkey_agent_failover_ready",
            "Whether the agent could do its part in a failover, according to its own check.",
            self._self_check.is_ready(),
        )
        yield GaugeMetricFamily(
            "valkey_agent_clients_locked_out",
            "Whether a restore locks clients out of the local server.",
            AppliedUsers(self._environment).is_locked and not self._is_moving(),
        )
        yield GaugeMetricFamily(
            "valkey_agent_startup_gate_held_seconds",
            "Time for which the startup gate has held the pending start of the server; 0 if there is none.",
            0 if held_since is None else time.monotonic() - held_since,
        )

    def _is_moving(self) -> bool:
        """Return whether the instance awaits a cutover, or was fenced by one. Its lockout is then meant to last."""
        return any(self._environment.desired_state_file.with_name(key).exists() for key in (FOLLOW_KEY, MOVED_KEY))

    def _certificate_gauges(self) -> Iterator[GaugeMetricFamily]:
        directory = self._environment.tls
        if directory is None:
            return

        starts: dict[tuple[str, ...], float] = {}
        ends: dict[tuple[str, ...], float] = {}
        # A chain expires with its first certificate. A CA bundle may keep an old CA next to its successor.
        for name, select in ((CERT_FILE, min), (CA_FILE, max)):
            try:
                periods = validity_periods((directory / name).read_text(errors="replace"))
                starts[name,], ends[name,] = select(periods, key=lambda period: period.not_after)
            except OSError, ValueError:
                continue  # The config sync reports files that the server cannot load.
        prefix = "valkey_agent_certificate"
        yield _gauge(f"{prefix}_not_before_timestamp_seconds", "Start of a mounted file's validity.", ["file"], starts)
        yield _gauge(f"{prefix}_expiration_timestamp_seconds", "End of a mounted file's validity.", ["file"], ends)


def metrics_server(local: LocalMember, gate: StartupGate, self_check: SelfCheck) -> AgentHttpServer | None:
    """Return a server for the metrics, or None if the port is taken, which must not stop the agent.

    It has its own port and connection limit. The NetworkPolicy can therefore admit scrapers without exposing the peer
    API, and scrapers cannot use up the connections of the kubelet's probes. The server of prometheus_client limits
    neither the number nor the duration of connections.
    """
    disable_created_metrics()
    environment = local.environment
    routes = {"/metrics": AgentCollector(local, gate, StatusWatch(local), self_check).respond}
    try:
        return AgentHttpServer(environment.address, environment.metrics_port, routes, local.log, SCRAPE_LIMITS)
    except OSError as error:
        local.log.warning("metrics", f"cannot serve metrics on port {environment.metrics_port}: {error}")
        return None


def _role_of(state: ServerState, member_name: str) -> Role | None:
    """Return the server's role. A cluster node that restarted empty reports itself as a primary, but is none."""
    if state.is_replica:
        return Role.REPLICA
    return None if state.not_ready_reason or state.is_unattached_primary(member_name) else Role.PRIMARY


def _status_gauges(status: InstanceStatus) -> Iterator[GaugeMetricFamily]:
    """Yield the last backup, and one series per possible phase and condition status, as kube-state-metrics does."""
    yield _gauge(
        "valkey_agent_instance_phase",
        "Whether the instance is in this phase, according to its status ConfigMap.",
        ["phase"],
        {(phase,): phase == status.phase for phase in Phase},
    )
    yield _gauge(
        "valkey_agent_instance_condition",
        "Whether a condition of the instance has this status, according to its status ConfigMap.",
        ["condition", "status"],
        {(one.type, value.lower()): one.status is value for one in status.conditions for value in Status},
    )
    yield GaugeMetricFamily(
        "valkey_agent_last_backup_timestamp_seconds",
        "Start of the instance's last complete backup; 0 if none is recorded.",
        0 if status.last_backup is None else status.last_backup.timestamp,
    )
    yield GaugeMetricFamily(
        "valkey_agent_last_backup_verification_timestamp_seconds",
        "When the instance's newest backup was last proven restorable; 0 if that is not recorded.",
        0 if status.last_verification is None else status.last_verification.timestamp,
    )
    yield GaugeMetricFamily(
        "valkey_agent_held_backups",
        "Backups that are held until they are released, because the next one was far smaller.",
        len(status.held_backups),
    )


def _follow_gauges(report: FollowReport | None) -> Iterator[GaugeMetricFamily]:
    """Yield the state of the copy. Each metric has no sample unless the instance follows a source."""
    yield GaugeMetricFamily(
        "valkey_agent_follow_link_up",
        "Whether the Job of `bootstrap.source.follow` is copying the changes of the source.",
        report and not report.obstacle,
    )
    yield GaugeMetricFamily(
        "valkey_agent_follow_backlog_keys",
        "Keys of the source that the Job has yet to copy.",
        report and report.backlog,
    )
    yield GaugeMetricFamily(
        "valkey_agent_follow_lag_seconds",
        "Time since the last moment up to which the Job has copied all writes, except those to large keys.",
        report and report.lag_s,
    )


def _gauge(
    name: str, description: str, labels: Iterable[str], values: Mapping[tuple[str, ...], float]
) -> GaugeMetricFamily:
    family = GaugeMetricFamily(name, description, labels=list(labels))
    for label_values, value in values.items():
        family.add_metric(label_values, value)
    return family
