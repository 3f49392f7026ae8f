"""The responses that the parts of one read-only command share, so that each object costs one round trip."""

import threading
from collections import defaultdict
from collections.abc import Callable, Generator, Hashable
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from http import HTTPStatus

from urllib3 import BaseHTTPResponse

from valkeyctl.kube.api.objects import Object

_KEPT_STATUSES = (HTTPStatus.OK, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


class Snapshot:
    """The first response to each read, unless a retry could change it. Thread-safe.

    Responses never expire, so code that waits for a change, or reads what it has written, must not use a snapshot.
    """

    def __init__(self) -> None:
        self._responses: dict[Hashable, BaseHTTPResponse] = {}
        self._lists: dict[Hashable, list[Object]] = {}
        self._in_flight: defaultdict[Hashable, threading.Lock] = defaultdict(threading.Lock)
        self._lock = threading.Lock()

    def response(self, request: Hashable, send: Callable[[], BaseHTTPResponse]) -> BaseHTTPResponse:
        """Return the kept response to `request`, or else call `send`. Waits for an equal request in flight."""
        with self._lock:
            in_flight = self._in_flight[request]
        with in_flight:
            if request in self._responses:
                return self._responses[request]
            response = send()
            if response.status in _KEPT_STATUSES:
                self._responses[request] = response
            return response

    def decoded_list(self, request: Hashable, read: Callable[[], list[Object]]) -> list[Object]:
        """Return the objects that `read` has returned for `request`. They are shared, and must not be modified."""
        if request not in self._lists:
            self._lists[request] = read()
        return list(self._lists[request])


@contextmanager
def prefetching(*reads: Callable[[], object]) -> Generator[None]:
    """Run `reads` in parallel with the block, which then finds their responses in the snapshot that both use.

    Their results and errors are discarded. The block gets the same ones when it repeats a read. They run with
    the caller's context variables, one of which may select the snapshot.
    """
    with ThreadPoolExecutor(max_workers=max(1, len(reads))) as pool:
        for read in reads:
            pool.submit(copy_context().run, read)
        yield
