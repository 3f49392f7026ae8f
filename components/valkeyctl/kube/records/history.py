"""The history of an instance: promotions, updates, restores and overrides, each recorded by the process that did it.

Each entry has its own key in the status ConfigMap. Writers therefore need no lock and cannot conflict, a retry adds no
second entry, and the merge patches of older agents leave the entries alone. Agents can write that ConfigMap, so the
history is a report for people, and no decision may depend on it.
"""

import datetime
import hashlib
import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum

from valkeyctl.dataplane.model import one_line
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.events import NORMAL, WARNING, record_event
from valkeyctl.kube.api.objects import Object, path_of, timestamp
from valkeyctl.kube.labels import status_name
from valkeyctl.kube.records.serialization import JSON_KEY, decode, encode

MAX_ENTRIES = 50
"""The number of promotions that are kept, and also the number of other entries."""
_MAX_MESSAGE_LENGTH = 400
_MAX_AUTHOR_LENGTH = 200
#: The two groups are limited separately, or the switchovers of one large rollout would displace everything else.
_PROMOTION_PREFIX = "history.promotion."
_OTHER_PREFIX = "history.other."


class EntryKind(StrEnum):
    """What an entry records. The value is also the reason of its Event."""

    FAILOVER = "Failover"
    SWITCHOVER = "Switchover"
    SWITCHOVER_REQUESTED = "SwitchoverRequested"
    DEMOTION = "Demotion"
    PRIMARY_BLOCKED = "PrimaryBlocked"
    WRITES_LOST = "WritesLost"
    REPLACEMENT = "Replacement"
    UPDATE = "Update"
    RESTORE = "Restore"
    OVERRIDE = "Override"


_WARNINGS = (EntryKind.FAILOVER, EntryKind.DEMOTION, EntryKind.PRIMARY_BLOCKED, EntryKind.WRITES_LOST)


@dataclass(frozen=True)
class Promotion:
    """A change of a shard's primary. `old_primary` and `new_primary` are Pods, and the former is "" if unknown."""

    shard: int
    old_primary: str = field(metadata={JSON_KEY: "oldPrimary"})
    new_primary: str = field(metadata={JSON_KEY: "newPrimary"})


@dataclass(frozen=True)
class HistoryEntry:
    """One thing that happened to an instance. It must not contain a secret or a key's value.

    Attributes:
        message: What was done, such as "restored 1,200 keys from backup 20261130T030000Z". For a promotion, its cause.
        author: The user or process that did it, such as "up of acme/valkey/prod" or "agent cache-s0-1".
        promotion: The change of the primary, for a failover or switchover.
        time: When it happened, in RFC 3339 format and UTC.
    """

    kind: EntryKind
    message: str
    author: str = ""
    promotion: Promotion | None = None
    time: str = field(default_factory=lambda: timestamp(microseconds=True))

    def __post_init__(self) -> None:
        if self.at.utcoffset() != datetime.timedelta(0):
            raise ValueError("the time is not in UTC")

    @property
    def at(self) -> datetime.datetime:
        """`time`, parsed."""
        return datetime.datetime.fromisoformat(self.time)

    @property
    def description(self) -> str:
        """The entry on one line, without its time, kind and author."""
        text = self.message
        if change := self.promotion:
            text = f"shard {change.shard}: {change.old_primary or 'unknown'} -> {change.new_primary}: {text}"
        return one_line(text, 2 * _MAX_MESSAGE_LENGTH)


def append_history(api: Api, namespace: str, instance: str, entry: HistoryEntry, *, pod: Object | None = None) -> None:
    """Store an entry, create its Event, and remove the oldest entries beyond `MAX_ENTRIES`.

    The Event is on `pod`, or else on the status ConfigMap. A repetition stores the same entry only once.
    Raises KubeError only if the entry may not have been stored: ApiNotFoundError if there is no status.
    """
    message = one_line(entry.message, _MAX_MESSAGE_LENGTH)
    entry = replace(entry, message=message, author=one_line(entry.author, _MAX_AUTHOR_LENGTH))
    document = json.dumps(encode(entry), sort_keys=True)
    prefix = _PROMOTION_PREFIX if entry.promotion else _OTHER_PREFIX
    digest = hashlib.sha256(document.encode()).hexdigest()[:8]
    key = f"{prefix}{entry.at:%Y%m%dT%H%M%S.%f}.{digest}"
    path = path_of("v1", "configmaps", namespace, status_name(instance))
    status = api.merge(path, {"data": {key: document}})
    with suppress(KubeError):
        record_event(
            api,
            {**(pod or status), "apiVersion": "v1", "kind": "Pod" if pod else "ConfigMap"},
            kind=WARNING if entry.kind in _WARNINGS else NORMAL,
            reason=entry.kind.value,
            message=f"{entry.description} ({entry.author})" if entry.author else entry.description,
            create_only=True,
        )
    if surplus := _keys(status["data"], prefix)[:-MAX_ENTRIES]:
        with suppress(KubeError):  # The next entry removes them.
            api.merge(path, {"data": dict.fromkeys(surplus)})


def parse_history(data: Mapping[str, str]) -> tuple[HistoryEntry, ...]:
    """Return the entries in the data of a status ConfigMap, oldest first. Invalid ones are skipped."""
    entries: list[HistoryEntry] = []
    for prefix in (_PROMOTION_PREFIX, _OTHER_PREFIX):
        for key in _keys(data, prefix)[-MAX_ENTRIES:]:
            with suppress(ValueError, RecursionError):
                entries.append(decode(HistoryEntry, json.loads(data[key])))
    return tuple(sorted(entries, key=lambda entry: entry.at))


def _keys(keys: Iterable[str], prefix: str) -> list[str]:
    """Return the keys of one group of entries, oldest first."""
    return sorted(key for key in keys if key.startswith(prefix))
