"""The data and the write load that make a degraded condition matter. They are not part of the checked history."""

import itertools
import os
import threading
import time
from collections.abc import Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

from tests.e2e.chaos.clients import ERRORS, Session
from tests.e2e.chaos.history import RESUME_TIMEOUT_S, Client
from tests.e2e.chaos.instances import NODES, Instances
from tests.e2e.harness.kube import eventually

BYTES_PER_S = 1_000_000
#: The product is 33 MB: several times the replication backlog, and two minutes of a slow link.
TAGS, BATCHES_PER_TAG, VALUES_PER_BATCH, VALUE_BYTES = 16, 16, 8, 16_000
BATCH_BYTES = VALUES_PER_BATCH * VALUE_BYTES


class Load:
    """A client that overwrites a fixed set of keys. The first `TAGS` of `tags` are their hash tags."""

    def __init__(self, instances: Instances, instance: str, tags: Sequence[str]) -> None:
        self._session = Session(instances, Client(instance, NODES[0], "load"))
        self._batches = list(itertools.product(tags[:TAGS], range(BATCHES_PER_TAG)))
        self._value = os.urandom(VALUE_BYTES)  # An RDB cannot compress it.
        self._stopped = threading.Event()
        self.written_bytes = 0

    @contextmanager
    def running(self) -> Generator[None]:
        """Write every key once, and then up to `BYTES_PER_S` during the block. The keys remain."""
        with closing(self._session), ThreadPoolExecutor(1) as thread:
            for tag, batch in self._batches:
                eventually("the data is written", partial(self._write, tag, batch), timeout_s=RESUME_TIMEOUT_S)
            writer = thread.submit(self._overwrite)
            try:
                yield
            finally:
                self._stopped.set()
        writer.result()

    def _overwrite(self) -> None:
        for tag, batch in itertools.cycle(self._batches):
            next_s = time.monotonic() + BATCH_BYTES / BYTES_PER_S
            self._write(tag, batch)
            if self._stopped.wait(next_s - time.monotonic()):
                return

    def _write(self, tag: str, batch: int) -> bool:
        command: list[object] = ["MSET"]
        for number in range(VALUES_PER_BATCH):
            command += [f"{{{tag}}}load:{batch}:{number}", self._value]
        try:
            self._session.execute(tag, command)
        except ERRORS:
            return False
        self.written_bytes += BATCH_BYTES
        return True
