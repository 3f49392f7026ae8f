"""The report of a shard that serves clients again without its earlier data (ADR 8).

Whichever mechanism chose it, the first primary of such a shard started without data and has never been synchronized.
Its key count proves nothing, because clients write at once.
"""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace

from valkeyctl.agent.local_member import LocalMember, PodEvents
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.ranking import DataKind
from valkeyctl.kube.api.objects import age_s, timestamp
from valkeyctl.kube.records.status import BackupEvent, InstanceStatus, read_status, write_empty_restart

SOURCE = "recovery"
CHECK_S = 2.0
"""Seconds between checks. A server must be a primary in two of them, because a stale role can end at once."""
RETRY_S = 30.0
MAX_CLOCK_SKEW_S = 60.0
"""Seconds by which the clock of `pulumi up` may be behind, without a new shard counting as an old one."""


class EmptyRestartReporter:
    """The part that records such a restart in the status and as an Event. Call `on_poll` with every poll."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._was_down = False
        self._empty_since: float | None = None
        """The Unix time at which the server was found down and without data, until it is synchronized or reported."""

    def on_poll(self, state: ServerState) -> None:
        """Track where the data of the local server comes from."""
        is_down = state.phase is ServerPhase.DOWN
        if is_down and not self._was_down:
            with suppress(OSError):  # The startup gate reports an unreadable volume.
                if self._local.files.data().kind is DataKind.NONE:
                    self._empty_since = time.time()
        elif state.link_up or state.fields.get("rdb_last_load_keys_loaded", "0") != "0":
            self._empty_since = None
        self._was_down = is_down

    def run(self, worker: Worker) -> None:
        """Report each empty restart once, until the agent stops."""
        previous = None
        while worker.keep_running(CHECK_S):
            since = self._empty_since if self._empty_since and _is_primary(self._local.monitor.state) else None
            if since is not None and since == previous:
                try:
                    self._report(since)
                    self._empty_since = None
                except ValkeyctlError as error:
                    self._local.log.info(SOURCE, f"cannot check for earlier data: {error.problem}")
                    worker.keep_running(RETRY_S)
            previous = since

    def _report(self, empty_since: float) -> None:
        local = self._local.with_own_api()
        env = self._local.environment
        status = read_status(local.api(), env.namespace, env.instance)
        if status is not None and _may_have_had_data(status, env.member.shard, empty_since):
            restart = BackupEvent(status.last_backup.name if status.last_backup else "", timestamp())
            write_empty_restart(local.api(), env.namespace, env.instance, restart)
            PodEvents(local, SOURCE).warn(
                "RestartedEmpty", replace(status, empty_restart=restart).empty_restart_warning
            )


def _may_have_had_data(status: InstanceStatus, shard: int, before: float) -> bool:
    """Return whether the shard existed before the Unix time `before`, and is not known to have been empty."""
    if status.empty or (status.shards and shard >= status.shards):
        return False
    if (last := status.last_backup) and last.keys and last.timestamp < before and shard < last.shards:
        return True
    formed_at = time.time() - age_s(status.history.since.get(f"s{shard}"))
    return formed_at < before - MAX_CLOCK_SKEW_S and status.source is None  # A standby copies its source again.


def _is_primary(state: ServerState) -> bool:
    """Return whether the server is a primary, and in a cluster also owns slots."""
    return state.serving and not state.is_replica and (state.own_line.has_slots or not state.nodes)
