"""The overrides that apply to the local server: the hold, and settings in place of those in the spec (ADR 35)."""

import json
import os
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from valkeyctl.agent import counters
from valkeyctl.agent.env import Environment
from valkeyctl.agent.files import (
    DEFAULTS,
    LIVE,
    MEMORY,
    AppliedConfig,
    read_consistent,
    read_shared,
    replace_file,
)
from valkeyctl.agent.local_member import LocalMember, PodEvents
from valkeyctl.agent.server.client import info_fields
from valkeyctl.dataplane.directives.eviction import tightens, would_lose_data
from valkeyctl.dataplane.info import parse_memory
from valkeyctl.dataplane.memory_budget import MAXMEMORY, with_replication_buffer
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.settings import directive, read_directives
from valkeyctl.kube.api.errors import DesiredStateError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import OVERRIDES_KEY
from valkeyctl.kube.records.overrides import Override, Overrides, parse_overrides, render_overrides

SOURCE = "config"
WAITING_REASON = "OverrideExpiryWaiting"
"""The reason of the Event about an expired setting that the server keeps."""


def override_lines(settings: Iterable[Override], data: Mapping[str, str], now: datetime) -> str:
    """Return the lines to append to the live directives in `data`, the contents of the ConfigMap. Pure.

    The record only selects among the directives that the spec could set too, which are those with a default.
    An active setting outlasts a conflicting spec, from an update whose checks ran before the setting was made.
    """
    spec = read_directives(data[LIVE])
    settable = json.loads(data.get(DEFAULTS) or "{}")
    applied = (
        one
        for one in settings
        if one.applies_to(spec) or (one.is_active(now) and not one.is_adopted_by(spec, settable))
    )
    values = {one.subject: one.value for one in applied if one.subject in settable}
    if MAXMEMORY in values and data.get(MEMORY):
        values = with_replication_buffer(values, spec, int(data[MEMORY]))
    return "".join(f"{directive(name, value)}\n" for name, value in values.items())


def read_stored_overrides(environment: Environment) -> Overrides:
    """Return the record as it was last received in this Pod, or else the mounted one. An invalid one counts as empty.

    The mount of a new Pod is current. Later it lags by up to a minute, and a restarted agent would undo an override.
    """
    stored = AppliedConfig(environment.run).kept / OVERRIDES_KEY
    mounted = environment.desired_state_file.with_name(OVERRIDES_KEY)
    try:
        if stored.exists():
            text = read_shared(stored)
        else:
            text = read_consistent((mounted,))[mounted] if os.path.lexists(mounted) else b""
        return parse_overrides({"data": {OVERRIDES_KEY: text}})
    except OSError, DesiredStateError:
        return Overrides()


def initial_override_lines(environment: Environment) -> str:
    """Return the `override_lines` with which the server of a new Pod starts. Raises OSError or ValueError.

    They include an expired setting that may still protect data. `OverrideSync` ends it once the server has the data.
    """
    now = datetime.now(UTC)
    settings = [one for one in read_stored_overrides(environment).settings if one.is_active(now) or one.may_wait]
    if not settings:
        return ""
    files = read_consistent(environment.config / name for name in (LIVE, DEFAULTS, MEMORY))
    return override_lines(settings, {path.name: content.decode() for path, content in files.items()}, now)


class OverrideSync:
    """The part of `ConfigSync` that follows the record of overrides, and decides when a setting ends."""

    def __init__(self, local: LocalMember, events: PodEvents) -> None:
        self._local = local
        self._events = events
        self._applied = AppliedConfig(local.environment.run)
        self._record = read_stored_overrides(local.environment)
        self._reported: set[Override] = set()

    @property
    def is_on_hold(self) -> bool:
        """Whether manual changes must stay."""
        return self._record.hold(datetime.now(UTC)) is not None

    def receive(self, config_map: Object | None) -> None:
        """Take the record from the desired-state ConfigMap. Without a valid one, the previous record stays."""
        if config_map is None:
            return
        try:
            record = parse_overrides(config_map)
            if record != self._record:
                self._record = record
                replace_file(self._applied.kept / OVERRIDES_KEY, render_overrides(record).encode(), durable=True)
        except (DesiredStateError, OSError) as error:
            self._local.log.warning(SOURCE, f"cannot update the overrides: {error}")

    def apply_to(self, data: Mapping[str, str]) -> dict[str, str]:
        """Return the contents of the ConfigMap with the overridden settings. Raises as `ServerConnection.execute`."""
        now = datetime.now(UTC)
        settings = self._record.settings
        active = [one for one in settings if one.is_active(now)]
        expired = [one for one in settings if one not in active and self._still_protects(one, data)]
        waiting = self._waiting(expired) if expired else []
        counters.OVERRIDES_WAITING.set(len(waiting))
        if not active and not waiting:
            return dict(data)
        return {**data, LIVE: data[LIVE] + override_lines((*active, *waiting), data, now)}

    def _still_protects(self, setting: Override, data: Mapping[str, str]) -> bool:
        """Return whether the server has not yet returned to a value of the spec that may lose data."""
        if not setting.may_wait or not setting.applies_to(read_directives(data[LIVE])):
            return False
        return tightens(setting.subject, read_directives(self._applied.live).get(setting.subject), setting.spec_value)

    def _waiting(self, expired: list[Override]) -> list[Override]:
        """Return the expired settings whose end would lose data, or all while the server's data is incomplete.

        A replica evicts nothing, but would as soon as it is promoted.
        """
        with self._local.connect() as link:
            fields = info_fields(link.execute(("INFO", "memory", "replication"))[0])
        server = ServerInfo(fields)
        memory = parse_memory(fields)
        if memory is None or self._applied.lacks_data or (server.is_replica and not server.linked):
            return expired
        waiting = [one for one in expired if would_lose_data(memory, one.subject, one.spec_value or "")]
        env = self._local.environment
        for setting in set(waiting) - self._reported:
            self._reported.add(setting)
            self._events.warn(WAITING_REASON, setting.describe_wait(env.namespace, env.instance))
        return waiting
