"""The report of a shard that serves clients again without its earlier data (ADR 8).

Each primary's agent records the server's run ID in the status, and whether it has keys. Whichever mechanism chose it,
the first primary after a loss started without data, has never been synchronized, and finds another server's record of
keys. Its own key count proves nothing, because clients write at once.
"""

import time
from contextlib import suppress
from dataclasses import replace

from valkeyctl.agent.local_member import POLL_WAIT_S, SERVER_TIMEOUT_S, LocalMember, PodEvents
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.ranking import DataKind
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.objects import age_s, timestamp
from valkeyctl.kube.records.data_loss import ShardContents
from valkeyctl.kube.records.status import BackupEvent, InstanceStatus, read_status, write_contents, write_empty_restart

SOURCE = "recovery"
CONFIRM_S = 2.0
"""Seconds for which an empty server without a replica must stay a primary, because a stale role can end at once."""
RETRY_S = 5.0
EMPTIED_INTERVAL_S = 15.0
"""Minimum seconds between two records that the keys were removed. A queue may be emptied and refilled constantly."""
MAX_CLOCK_SKEW_S = 60.0
"""Seconds by which the clock of `pulumi up` may be behind, without a new shard counting as an old one."""
_CONFIRM_POLL_S = 0.1


class EmptyRestartReporter:
    """The part that records such a restart in the status and as an Event. Call `on_poll` with every poll."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local.with_own_api()
        self._was_down = False
        self._empty_since: float | None = None
        """The Unix time at which the server was found down and without data, until it is synchronized or checked."""
        self._has_keys = False
        self._exited_with_keys = False
        """Whether the server that exited then had keys. That covers a crash before its record was written."""
        self._recorded: ShardContents | None = None
        """The last record that this agent wrote, unless the server has been a replica since."""
        self._emptied_at = float("-inf")

    def on_poll(self, state: ServerState) -> None:
        """Track where the data of the local server comes from."""
        is_down = state.phase is ServerPhase.DOWN
        was_linked = state.link_up or state.link_down_s is not None  # A link can come and go between two polls.
        if is_down and not self._was_down:
            with suppress(OSError):  # The startup gate reports an unreadable volume.
                if self._local.files.data().kind is DataKind.NONE:
                    self._empty_since = time.time()
                    self._exited_with_keys = self._has_keys
        elif was_linked or state.fields.get("rdb_last_load_keys_loaded", "0") != "0":
            self._empty_since = None
        if state.serving:
            self._has_keys = state.has_keys
        if state.is_replica:
            self._recorded = None
        self._was_down = is_down

    def run(self, worker: Worker) -> None:
        """Call `update` after each poll, until the agent stops."""
        state = self._local.monitor.state
        is_failing = False
        while worker.keep_running(RETRY_S if is_failing else 0.0):
            state = self._local.monitor.wait(state.number, POLL_WAIT_S)
            try:
                self.update(state)
                is_failing = False
            except ValkeyctlError as error:
                if not is_failing:
                    self._local.log.info(SOURCE, f"cannot update the record of the shard's keys: {error.problem}")
                is_failing = True

    def update(self, state: ServerState) -> None:
        """Report an empty restart, and then update the shard's record. Idempotent. Raises KubeError.

        `pulumi up` relies on that order: once the record names a server, any loss at its start has been reported.
        """
        if not state.is_primary:
            return
        # A drained cluster node has no slots, but must still record that its keys are gone.
        is_recorded = self._recorded is not None and self._recorded.run_id == state.run_id
        if not is_recorded:
            if not _is_primary(state):
                return
            if not self._check_start(state):
                return
        self._record_contents(state)

    def _check_start(self, state: ServerState) -> bool:
        """Report it if a new primary lacks the shard's earlier data. Return False if its role was only stale."""
        if (empty_since := self._empty_since) is None:
            return True
        env = self._local.environment
        status = read_status(self._local.api(), env.namespace, env.instance)
        if status is not None and (self._exited_with_keys or _had_keys(status, env.member.shard, empty_since)):
            if not self._stays_primary(state.run_id):
                return False
            self._report(status)
        if self._empty_since == empty_since:  # Otherwise the server has exited again.
            self._empty_since = None
        return True

    def _stays_primary(self, run_id: str) -> bool:
        """Return whether the server keeps its role for `CONFIRM_S`, or until a replica has copied it."""
        for _ in Poll("the role to settle", CONFIRM_S, _CONFIRM_POLL_S):
            state = self._local.monitor.refresh(SERVER_TIMEOUT_S)
            if state.run_id != run_id or not _is_primary(state):
                return False
            if state.online_replicas:
                break
        return True

    def _report(self, status: InstanceStatus) -> None:
        env = self._local.environment
        restart = BackupEvent(status.last_backup.name if status.last_backup else "", timestamp())
        write_empty_restart(self._local.api(), env.namespace, env.instance, restart)
        warning = replace(status, empty_restart=restart).empty_restart_warning
        PodEvents(self._local, SOURCE).warn("RestartedEmpty", warning)

    def _record_contents(self, state: ServerState) -> None:
        contents = ShardContents(state.run_id, has_keys=state.has_keys)
        if contents == self._recorded:
            return
        is_emptied = self._recorded == replace(contents, has_keys=True)
        if is_emptied and state.at < self._emptied_at + EMPTIED_INTERVAL_S:
            return
        env = self._local.environment
        write_contents(self._local.api(), env.namespace, env.instance, {env.member.shard: contents})
        self._recorded = contents
        if is_emptied:
            self._emptied_at = state.at


def _had_keys(status: InstanceStatus, shard: int, before: float) -> bool:
    """Return whether the shard had keys before the Unix time `before`, at which the local server had no data.

    A primary that could not write the status leaves no record. The last backup and the shard's age then decide.
    """
    if (recorded := status.contents.get(shard)) is not None:
        return recorded.has_keys
    if status.empty or (status.shards and shard >= status.shards):
        return False
    if (last := status.last_backup) and last.keys and last.timestamp < before and shard < last.shards:
        return True
    formed_at = time.time() - age_s(status.shard_ages.since.get(f"s{shard}"))
    return formed_at < before - MAX_CLOCK_SKEW_S and status.source is None  # A standby copies its source again.


def _is_primary(state: ServerState) -> bool:
    """Return whether the server is a primary, and in a cluster also owns slots."""
    if not state.serving or state.is_replica:
        return False
    return state.own_line.has_slots or not state.nodes
