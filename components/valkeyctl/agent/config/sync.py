"""The loop that applies changes of the ConfigMap and Secrets to the running server.

The desired state is watched through the API server, which takes about a second, whereas a mount lags by a minute.
Directives are applied to the running server first, and stored for its next start only once accepted. A rejected value
is reported, and takes effect neither in the server nor in its file.
"""

import json
import os
import threading
import time
from collections.abc import Collection, Mapping
from contextlib import suppress

from valkeyctl.agent import counters
from valkeyctl.agent.config import render
from valkeyctl.agent.config.certificates import CertificateReloader
from valkeyctl.agent.config.credential_sync import ConnectionSecretSync
from valkeyctl.agent.config.live import (
    ConfigSetError,
    DesiredConfig,
    config_get,
    config_set,
    count_in_sync_replicas,
    desired_config,
    forks_until_replaced,
    listed_settings,
    unsupported_directives,
    version_of,
)
from valkeyctl.agent.config.overrides import OverrideSync
from valkeyctl.agent.config.passwords import PasswordSync, RotationTimeouts
from valkeyctl.agent.config.trust import write_trusted_cas
from valkeyctl.agent.config.user_sync import UserSync
from valkeyctl.agent.config.watches import Watches
from valkeyctl.agent.files import BASE, DEFAULTS, LIVE, MEMORY, NEWER, USERS, VOLUME, AppliedConfig
from valkeyctl.agent.local_member import LocalMember, PodEvents
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.server.client import replication_info
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.auth.system_secret import SystemSecret, decode_data
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.dataplane.directives.eviction import EVICTION_DIRECTIVES
from valkeyctl.dataplane.memory_budget import MAXMEMORY
from valkeyctl.dataplane.model import one_line
from valkeyctl.dataplane.settings import changed_settings, read_directives
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.labels import (
    CLUSTER,
    DRIFT_REASON,
    MEMORY_LIMIT_FILE,
    REFUSED_REASON,
    config_name,
    desired_state_name,
    system_secret_name,
)
from valkeyctl.kube.records.desired_state import published_paused
from valkeyctl.kube.records.lockout import parse_lockout

SOURCE = "config"
INTERVAL_S = 0.5
"""Seconds between passes of the loop."""
CHECK_S = 5.0
"""Seconds between checks for configuration drift and changed certificates."""
RETRY_S = 60.0
"""Seconds before rejected directives are retried. Whether they are valid may depend on other changes."""
DEFAULT_TIMEOUTS = RotationTimeouts()
READ_ONLY = "replica-read-only"


def force_full_sync(link: ServerConnection) -> bool:
    """Force a replica to do a full sync, and return whether nothing remains to be done.

    Writes to a replica never reach its primary and do not break the replication link. They would go unnoticed until the
    replica is promoted, so a full sync discards them.

    Returns False while the link is down, because the replica may hold the only copy. A primary is left unchanged.
    Raises as `ServerConnection.execute`.
    """
    info = replication_info(link)
    if not info.is_replica:
        return True
    if not info.link_up:
        return False
    # `REPLICAOF NO ONE` starts a new replication history, which rules out a partial sync. The transaction keeps clients
    # from ever seeing the server as a primary.
    upstream = ("REPLICAOF", info.fields["master_host"], info.fields["master_port"])
    result = link.execute(("MULTI",), ("REPLICAOF", "NO", "ONE"), upstream, ("EXEC",))[-1]
    return isinstance(result, list) and not any(isinstance(reply, RawErrorReply) for reply in result)


class ConfigSync:
    """The part of the agent that applies configuration changes.

    `run` is its main thread. One more thread each watches the ConfigMaps and the Secrets.
    """

    def __init__(
        self,
        local: LocalMember,
        peers: Peers,
        *,
        variables: Mapping[str, str] = os.environ,
        timeouts: RotationTimeouts = DEFAULT_TIMEOUTS,
        check_s: float = CHECK_S,
    ) -> None:
        self._local = local
        self._log = local.log
        self._check_s = check_s
        self._api: Api | None = None
        self._environment = local.environment
        self._secret = variables.get("PASSWORD_SECRET", "")
        self._key = variables.get("PASSWORD_KEY", "password")
        self._applied = AppliedConfig(self._environment.run, self._environment.spec_memory_limit)
        self._events = PodEvents(local, SOURCE)
        self._changed = threading.Event()
        self._config_maps = Watches(local, "configmaps", self._changed)
        self._secrets = Watches(local, "secrets", self._changed)
        self._spec: dict[str, str] | None = None  # The ConfigMap's data.
        self._config_map: dict[str, str] | None = None  # The same, with the overridden settings.
        self._overrides = OverrideSync(local, self._events)
        self._password = b""
        self._system_secret: SystemSecret | None = None
        self._passwords = PasswordSync(local, peers, timeouts)
        self._users = UserSync(local, self._events, self._changed)
        self._connection_secrets = ConnectionSecretSync(local)
        self._certificates = CertificateReloader(self._environment.host)
        self._client_ca_problems: list[str] = []
        self._tried: dict[str, str] | None = None
        self._tried_at = float("-inf")
        self._memory_limit = self._environment.spec_memory_limit  # In the Pod's template, or from its last resize.
        self._checked_at = float("-inf")
        self._drifted = False
        self._needs_full_sync = False
        self._paused = False
        self._users_due = False
        self._awaited_replicas = 0  # See `DesiredConfig.awaited_replicas`.
        self._process: tuple[str, int | None, int | None] | None = None  # The server's `run_id` and memory limits.
        self._zone: tuple[object, dict[str, str]] | None = None  # The `_process`, and the zone that it was given.
        self._refusal = ""  # The server's objection to the directives that were last `_tried`.

    def run(self, worker: Worker) -> None:
        """Apply changes until the agent stops."""
        try:
            while worker.keep_running():
                if self._api is None:
                    self._connect()
                if self._changed.is_set():
                    self._changed.clear()
                    self._read_config_maps()
                    self._read_secrets()
                    self._users_due = True
                state = self._local.monitor.state
                if state.is_fenced:
                    self._process = None  # A switchover suspends `min-replicas-to-write`. Restore it as after a start.
                elif state.serving:
                    self._sync()
                if self._api is not None:
                    self._connection_secrets.sync(self._api)
                self._changed.wait(INTERVAL_S)
        finally:
            for part in (self._config_maps, self._secrets, self._users, self._connection_secrets):
                part.stop()

    def _connect(self) -> None:
        """Start the watches. Without API access, the drift checks still run."""
        try:
            self._api = self._local.api()
        except KubeError as error:
            self._log.warning("watch", f"cannot watch for configuration changes: {error.problem}")
            return
        instance = self._environment.instance
        self._config_maps.watch(self._api, {config_name(instance), desired_state_name(instance)})
        self._secrets.watch(self._api, {system_secret_name(instance), self._secret} - {""})

    def _read_config_maps(self) -> None:
        """Take the latest contents of the ConfigMaps. Deleting one, or one of its keys, keeps the previous values."""
        instance = self._environment.instance
        received = self._config_maps.objects
        data: dict[str, str] = (received.get(config_name(instance)) or {}).get("data") or {}
        if LIVE in data:
            self._spec = data
            self._users.desired = data.get(USERS, self._users.desired)
        desired_state = received.get(desired_state_name(instance))
        if (locked := parse_lockout(desired_state)) is not None:
            self._users.locked = locked
        self._overrides.receive(desired_state)
        self._paused = published_paused(desired_state)
        self._connection_secrets.set_desired(desired_state)

    def _read_secrets(self) -> None:
        """Take the latest passwords. Those of a deleted Secret are kept until `pulumi up` replaces it."""
        received = self._secrets.objects
        if (system := received.get(system_secret_name(self._environment.instance))) is not None:
            self._system_secret = SystemSecret.from_object(system)
        if self._secret not in received:
            return
        if password := decode_data(received[self._secret]).get(self._key):
            self._password = password
        else:
            self._log.warning(SOURCE, f"keeping the current password: Secret {self._secret} has no key {self._key}")

    def _read_memory_limit(self) -> None:
        """Take the limit that `pulumi up` announces after a resize (ADR 33). Until the first one, the file is empty."""
        with suppress(OSError, ValueError):
            limit = int(self._environment.desired_state_file.with_name(MEMORY_LIMIT_FILE).read_text())
            if limit != self._memory_limit:
                self._memory_limit = limit
                self._tried = None

    def _sync(self) -> None:
        self._read_memory_limit()
        now = time.monotonic()
        check_due = now - self._checked_at >= self._check_s
        info = self._local.monitor.state.fields
        process = (info.get("run_id", ""), self._applied.actual_memory_limit, self._applied.assumed_memory_limit)
        in_sync = count_in_sync_replicas(info)
        try:
            self._passwords.sync(self._password, self._system_secret)
            self._config_map = self._spec and self._overrides.apply_to(self._spec)
            self._users.is_on_hold = self._overrides.is_on_hold
            started = process != self._process
            spec_changed = self._config_map is not None and self._config_map != self._tried
            refused = bool(self._refusal) and now - self._tried_at >= RETRY_S
            retry = self._config_map == self._tried and (refused or 0 < self._awaited_replicas <= in_sync)
            if spec_changed or retry or check_due or started:
                with self._local.connect() as link:
                    if started:
                        self._users.on_server_start()
                        self._revert_drift(link, started=True)
                        self._process = process
                    if spec_changed or retry:
                        self._tried_at = now
                        self._apply_directives(link, in_sync)
                    elif check_due and not self._paused:  # A pause sets directives that the ConfigMap may lack.
                        self._revert_drift(link)
                        self._resync_if_needed(link)
                    if check_due:
                        self._checked_at = now
                        self._report_drift(self._passwords.revert_replication_auth(link))
                        self._reload_certificates(link)
                        self._apply_zone(link)
            if check_due or self._users_due:
                with self._local.connect() as link:
                    self._users_due = False
                    self._users.sync(link, self._api, periodic=check_due)
        except (OSError, MalformedReplyError) as error:
            # The server has exited or is busy. The monitor reports which, and the next pass retries.
            self._log.warning(SOURCE, f"cannot query the server: {error}")
        except render.RenderError as error:
            # The server has the change, but its file does not. The next pass writes the file again.
            self._log.warning(SOURCE, f"cannot write the server's configuration files: {error}")

    def _is_held(self, name: str) -> bool:
        """Return whether a hold keeps a manual change of this directive.

        The data could outgrow the `maxmemory` of the spec during the hold, and the revert at its end would evict keys.
        """
        return self._overrides.is_on_hold and name not in EVICTION_DIRECTIVES

    def _without_held_changes(self, link: ServerConnection, settings: Mapping[str, str]) -> Mapping[str, str]:
        """Return `settings` without those that would only revert a manual change during a hold."""
        if not self._overrides.is_on_hold:
            return settings
        before = self._applied.fit(read_directives(self._applied.live))
        manual = changed_settings(before, config_get(link, before))
        return {name: value for name, value in settings.items() if manual.get(name) != value or not self._is_held(name)}

    def _apply_directives(self, link: ServerConnection, in_sync: float) -> None:
        """Apply all directives of the ConfigMap that this Pod supports, or none if the server rejects one."""
        data = self._config_map or {}
        new_memory_limit = int(data.get(MEMORY) or 0)
        settings = read_directives(data[LIVE])
        too_new = unsupported_directives(version_of(link), _parse_string_map(data.get(NEWER, "")))
        if forks_until_replaced(self._applied.base, data.get(BASE, "")):
            too_new.add(MAXMEMORY)
        desired = desired_config(
            data[LIVE],
            self._applied.live,
            _parse_string_map(data.get(DEFAULTS, "")),
            memory_limit=self._memory_limit,
            new_memory_limit=new_memory_limit,
            unsupported=too_new | (settings.keys() - listed_settings(link, settings).keys()),
            in_sync=in_sync,
            awaits_volume=VOLUME in data and not self._environment.has_volume,
        )
        try:
            fitted = listed_settings(link, self._applied.fit(desired.settings))
            changed = config_set(link, self._without_held_changes(link, fitted))
        except ConfigSetError as error:
            self._tried = data
            self._awaited_replicas = 0
            if str(error) != self._refusal:
                self._refusal = str(error)
                self._report_refusal(f"the server rejected the settings in the spec: {error}")
            return
        self._note_writable(changed)
        self._applied.write_live(desired.text)
        if self._memory_limit and new_memory_limit:
            # The directives for a lower limit apply at once, and those for a higher one are postponed.
            self._applied.write_assumed_memory_limit(min(self._memory_limit, new_memory_limit))
        render.write(self._environment)
        self._tried = data
        self._awaited_replicas = desired.awaited_replicas
        self._refusal = ""
        if changed:
            self._log.info(SOURCE, "applied: " + ", ".join(f"{n} {v!r}" for n, v in changed.items()))
        else:
            self._log.info(SOURCE, "the server's settings are up to date")
        self._log_postponed(desired)

    def _log_postponed(self, desired: DesiredConfig) -> None:
        for name, reason in desired.postponed.items():
            self._log.info(SOURCE, f"postponed {name}: {reason}")
        if desired.without_default:
            names = ", ".join(desired.without_default)
            self._log.info(SOURCE, f"postponed the reset of {names} until the next start: its default is unknown")

    def _revert_drift(self, link: ServerConnection, *, started: bool = False) -> None:
        """Revert manual changes to directives. This takes two checks, because a change may be meant to be temporary.

        A server that has just `started` is corrected at once, since it may have been started with a different
        `appendonly` (see `datadir.loads_aof`). So is one whose container was resized.
        """
        try:
            applied = listed_settings(link, self._applied.fit(read_directives(self._applied.live)))
            applied = {name: value for name, value in applied.items() if started or not self._is_held(name)}
            if started or self._drifted:
                manual = config_get(link, applied)
                changed = config_set(link, applied)
                self._drifted = False
                self._note_writable(changed)
                restored = [
                    f"{name} from {one_line(manual.get(name, ''))!r} to {value!r}" for name, value in changed.items()
                ]
                if not started:
                    env = self._environment
                    command = f"valkeyctl config set {env.instance} NAME VALUE --for 1h -n {env.namespace}"
                    self._report_drift(restored, f". To change a setting on all members, run `{command}`")
                elif restored:
                    self._log.info(SOURCE, f"applied after a start or resize: {', '.join(restored)}")
            else:
                self._drifted = bool(changed_settings(applied, config_get(link, applied)))
        except ConfigSetError as error:
            self._drifted = False
            self._log.warning(SOURCE, f"cannot revert a manual change: {error}")

    def _note_writable(self, changed: Collection[str]) -> None:
        """Schedule a full sync if `replica-read-only` was changed. Cluster replicas redirect writes regardless."""
        if READ_ONLY in changed and self._environment.architecture != CLUSTER:
            self._needs_full_sync = True

    def _resync_if_needed(self, link: ServerConnection) -> None:
        """Discard the writes that the replica may have accepted while it was writable."""
        if self._needs_full_sync and force_full_sync(link):
            self._needs_full_sync = False
            self._log.warning(
                SOURCE, "replica-read-only was changed: a replica does a full sync to discard local writes"
            )

    def _apply_zone(self, link: ServerConnection) -> None:
        """Apply a zone that was recorded after the server's start.

        Any other value on the server is not drift: `pulumi up` sets a new zone before the mount has it.
        """
        settings = render.zone_settings(self._environment)
        if (self._process, settings) == self._zone:
            return
        try:
            for name, value in config_set(link, settings).items():
                self._log.info(SOURCE, f"applied: {name} {value!r}")
            self._zone = (self._process, settings)
        except ConfigSetError as error:
            self._log.warning(SOURCE, f"cannot set the server's zone: {error}")

    def _reload_certificates(self, link: ServerConnection) -> None:
        problems = write_trusted_cas(self._environment)
        for problem in problems:
            if problem not in self._client_ca_problems:
                self._report_refusal(problem)
        self._client_ca_problems = problems
        try:
            if self._certificates.reload_if_changed(link):
                self._log.info(SOURCE, "reloaded the changed TLS certificates")
        except ConfigSetError as error:
            self._report_refusal(f"the server keeps its previous TLS certificate: {error}")

    def _report_refusal(self, problem: str) -> None:
        """Log a warning and record it as a Pod Event for `pulumi up`. It may quote values, which are not secret."""
        line = f"{self._environment.member}: {problem}"
        self._log.warning(SOURCE, line)
        self._events.record(REFUSED_REASON, line)

    def _report_drift(self, restored: Collection[str], advice: str = "") -> None:
        if restored:
            counters.CONFIG_DRIFT_REVERTED.inc()
            self._events.warn(DRIFT_REASON, f"reverted a manual change: {', '.join(restored)}{advice}")


def _parse_string_map(text: str) -> dict[str, str]:
    try:
        return {str(name): str(value) for name, value in dict(json.loads(text)).items()}
    except ValueError:
        return {}
