"""A reconnecting watch, and its use for one named object.

RBAC can grant `watch` on a single name if the request selects that name, so `list` is not needed. Each request ends
after a few minutes, and the next one resumes from the last resourceVersion. If that version has expired, the watch
restarts with the object's current state. No event then reports a deletion in between, so `get` is needed too.
"""

import json
import random
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Self

from valkeyctl.kube.api.client import Api, ResponseStream
from valkeyctl.kube.api.errors import ApiError, ApiForbiddenError, ApiThrottledError, ApiUnreachableError, KubeError
from valkeyctl.kube.api.objects import Object

#: The range of a watch request's duration in seconds. Randomized so that agents do not all reconnect at once.
WATCH_DURATION_S = (300, 600)
#: The read timeout of a watch. The API server sends a bookmark about once a minute.
WATCH_READ_TIMEOUT_S = 150.0
#: The initial and maximum delay of the exponential backoff after a failure, in seconds.
WATCH_BACKOFF_S = (1.0, 30.0)
#: The delay after a 401 or 403, which usually needs an administrator to fix.
FORBIDDEN_BACKOFF_S = 60.0
_GONE = 410


class LabelSelector(str):
    """A label selector in place of an object's name. RBAC must then allow the watch on the whole collection."""

    __slots__ = ()


class Watch(ABC):
    """A reconnecting watch on the objects under the API path `collection` that the query `selector` matches."""

    def __init__(
        self,
        api: Api,
        collection: str,
        selector: Mapping[str, str],
        *,
        name: str,
        backoff_s: tuple[float, float] = WATCH_BACKOFF_S,
        access_pending: bool = False,
    ) -> None:
        self._api = api.without_throttle_wait()  # `stop` can interrupt the backoff, but not that wait.
        self._collection = collection
        self._name = name
        self._selector = selector
        self._access_pending = access_pending
        self._backoff_range_s = backoff_s
        self._version = ""
        self._stopped = threading.Event()
        self._stream: ResponseStream | None = None
        self._failures = 0

    def start(self) -> Self:
        """Call `run` in a new daemon thread, and return this watch."""
        threading.Thread(target=self.run, name=f"watch {self._name}", daemon=True).start()
        return self

    def run(self) -> None:
        """Watch until `stop` is called. API errors are retried, and other errors propagate."""
        while not self._stopped.is_set():
            started_at = time.monotonic()
            try:
                self._request()
            except KubeError as error:
                if self._stopped.is_set():
                    return
                self._failures += 1
                self._failed(error)
                self._stopped.wait(self._backoff_s(error))
            else:
                # Limit the request rate in case a proxy closes every request immediately.
                self._stopped.wait(max(0.0, started_at + self._backoff_range_s[0] - time.monotonic()))

    def stop(self) -> None:
        """Make `run` return soon. Thread-safe and idempotent."""
        self._stopped.set()
        stream = self._stream
        if stream is not None:
            stream.close()

    def _request(self) -> None:
        query: dict[str, Any] = {
            "watch": "true",
            **self._selector,
            "allowWatchBookmarks": "true",
            "timeoutSeconds": random.randint(*WATCH_DURATION_S),  # noqa: S311 - jitter, not cryptography
        }
        if self._version:
            query["resourceVersion"] = self._version
        with self._api.stream(self._collection, query, read_timeout_s=WATCH_READ_TIMEOUT_S) as stream:
            self._stream = stream
            if self._stopped.is_set():  # `stop` has missed this stream.
                return
            self._accepted()
            for event in _events(stream):
                if self._stopped.is_set():
                    return
                self._failures = 0
                if not self._handle_event(event):
                    return

    def _handle_event(self, event: Object) -> bool:
        """Handle one watch event, and return whether to keep reading this request."""
        kind = event.get("type")
        payload = event.get("object") or {}
        if kind == "ERROR":
            # After any error, the resourceVersion is unreliable. Without one, the next request sends the current state.
            self._version = ""
            if int(payload.get("code") or 0) == _GONE:
                return False
            raise ApiError(
                f"the API server ended the watch on {self._name}",
                cause=str(payload.get("message") or payload.get("reason") or ""),
                status=int(payload.get("code") or 0),
            )
        self._version = str((payload.get("metadata") or {}).get("resourceVersion") or self._version)
        if kind in ("ADDED", "MODIFIED", "DELETED"):
            self._changed(payload, is_deleted=kind == "DELETED")
        return True

    def _backoff_s(self, error: KubeError) -> float:
        if isinstance(error, ApiError) and error.status == _GONE:
            self._version = ""
        if isinstance(error, ApiForbiddenError) and not self._access_pending:
            return FORBIDDEN_BACKOFF_S
        first, longest = self._backoff_range_s
        delay: float = min(longest, first * 2 ** min(self._failures - 1, 10))
        delay *= random.uniform(0.75, 1.25)  # noqa: S311 - jitter, not cryptography
        if isinstance(error, ApiThrottledError):
            return max(delay, min(error.retry_after_s, longest))
        return delay

    @abstractmethod
    def _accepted(self) -> None:
        """Handle the start of a response."""

    @abstractmethod
    def _changed(self, item: Object, *, is_deleted: bool) -> None:
        """Handle an event. An object that no longer matches the selector counts as deleted."""

    def _failed(self, error: KubeError) -> None:  # noqa: B027 - optional
        """Handle an error that has ended a request early."""


class ObjectWatch(Watch):
    """A reconnecting watch on the object `name` under the API path `collection`.

    The callbacks run in the thread that `start` creates, or that calls `run`:

    - `on_change` receives the object initially and after every change, and None after a deletion. It may receive the
      same state twice.
    - `on_error` receives each error that ends a request early.
    - `on_recovery` is called when a request is accepted after a failure.

    `access_pending` retries a forbidden request as soon as any other, for a permission that is about to be granted.
    If `name` is a `LabelSelector`, `on_change` receives every object that matches it.
    """

    def __init__(
        self,
        api: Api,
        collection: str,
        name: str,
        *,
        on_change: Callable[[Object | None], None],
        on_error: Callable[[KubeError], None],
        on_recovery: Callable[[], None] = lambda: None,
        backoff_s: tuple[float, float] = WATCH_BACKOFF_S,
        access_pending: bool = False,
    ) -> None:
        by_label = isinstance(name, LabelSelector)
        selector = {"labelSelector": name} if by_label else {"fieldSelector": f"metadata.name={name}"}
        super().__init__(api, collection, selector, name=name, backoff_s=backoff_s, access_pending=access_pending)
        self._on_change = on_change
        self._on_error = on_error
        self._on_recovery = on_recovery
        self._existing_uids: set[str] = set()

    def _accepted(self) -> None:
        if self._existing_uids and not self._version:
            self._report_missed_deletions()
        if self._failures:
            self._on_recovery()

    def _changed(self, item: Object, *, is_deleted: bool) -> None:
        if is_deleted:
            self._existing_uids.discard(_uid_of(item))
            self._on_change(None)
        else:
            self._existing_uids.add(_uid_of(item))
            self._on_change(item)

    def _report_missed_deletions(self) -> None:
        """Report each known object that is gone. The new watch is open by now, and reports any later deletion."""
        if isinstance(self._name, LabelSelector):
            current = self._api.items(self._collection, self._selector, metadata_only=True)
        else:
            found = self._api.find(f"{self._collection}/{self._name}")
            current = [found] if found else []
        for uid in self._existing_uids - set(map(_uid_of, current)):
            self._existing_uids.remove(uid)
            self._on_change(None)

    def _failed(self, error: KubeError) -> None:
        self._on_error(error)


def _uid_of(item: Object) -> str:
    return str(item["metadata"].get("uid"))


def _events(stream: ResponseStream) -> Iterator[Object]:
    """Yield the events of a watch, one JSON object per line. Raises ApiUnreachableError for invalid JSON."""
    for line in stream.lines():
        if not line.strip():
            continue
        try:
            yield dict(json.loads(line))
        except ValueError as error:
            raise ApiUnreachableError("the API server sent a watch event that is not JSON") from error
