"""A watched copy of a collection, which answers repeated list requests (ADR 34).

The watch proves nothing by itself: RBAC may forbid it, a proxy may buffer it, and its connection may stall without an
error. So the copy is used only for a short time after a list request has returned the same objects. Whatever goes wrong
with the watch, reads become list requests again.
"""

import threading
import time
from collections.abc import Mapping

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.watch import Watch

#: Seconds for which a list request confirms the copy. This bounds the age of a read if the watch stalls.
CONFIRMATION_TTL_S = 3.0
NEVER = float("-inf")


class CollectionView(Watch):
    """The objects under the API path `collection` that match `query`. Thread-safe. The caller must `stop` it."""

    def __init__(self, api: Api, collection: str, query: Mapping[str, str]) -> None:
        """Send no request. The first successful read starts the watch."""
        # A watch would occupy an open connection of `api`, whose next request would then wait for a handshake.
        super().__init__(api.with_own_connections(), collection, query, name=collection)
        self._reader = api
        self._lock = threading.Lock()
        self._is_started = False
        #: The objects by name, or None while no watch request is open.
        self._objects: dict[str, Object] | None = None
        self._last_states: dict[str, Object] = {}
        self._listed_at = NEVER
        self._confirmed_at = NEVER

    def items(self, newer_than: float = NEVER) -> list[Object]:
        """Return the objects, with every change before the monotonic time `newer_than`. Callers must not modify them.

        Never waits for the watch. Raises like `Api.items`.
        """
        with self._lock:
            now = time.monotonic()
            if self._objects is not None and self._confirmed_at > max(newer_than, now - CONFIRMATION_TTL_S):
                return [self._objects[name] for name in sorted(self._objects)]
            self._confirmed_at = NEVER
            self._listed_at = now
        listed = self._reader.items(self._collection, self._selector)
        by_name = {item["metadata"]["name"]: _without_type(item) for item in listed}
        with self._lock:
            is_latest_request = self._listed_at == now
            if is_latest_request and by_name == self._objects:
                self._confirmed_at = now
            if not self._is_started:
                self._is_started = True
                self.start()
        return listed

    def last_states(self) -> list[Object]:
        """Return the last state of each object that the watch has reported, also if it was deleted since."""
        with self._lock:
            return list(self._last_states.values())

    def _request(self) -> None:
        # Without a resourceVersion, which could have expired, a watch begins with an event for each existing object.
        self._version = ""
        try:
            super()._request()
        finally:
            with self._lock:
                self._objects = None
                self._confirmed_at = NEVER

    def _accepted(self) -> None:
        with self._lock:
            self._objects = {}

    def _changed(self, item: Object, *, is_deleted: bool) -> None:
        name = item["metadata"]["name"]
        with self._lock:
            assert self._objects is not None  # noqa: S101 - events follow `_accepted`
            self._last_states[item["metadata"].get("uid") or name] = item
            if is_deleted:
                self._objects.pop(name, None)
            else:
                self._objects[name] = _without_type(item)


def _without_type(item: Object) -> Object:
    """Return the object without the fields that a watch event has, and an item of a list lacks."""
    return {key: value for key, value in item.items() if key not in ("apiVersion", "kind")}
