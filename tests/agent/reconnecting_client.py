"""A client that keeps writing while the primary changes."""

import itertools
import time
from collections.abc import Callable
from contextlib import suppress

from tests.agent.pods import PASSWORD
from tests.dataplane.background import Background
from tests.dataplane.servers import PORT
from valkeyctl.agent.server.client import connect_authenticated
from valkeyctl.dataplane.auth.acl import DEFAULT
from valkeyctl.dataplane.connection.wire import Command, RawErrorReply


class Client(Background):
    """A client that repeats a command, and connects to the address that `find` returns whenever it is closed."""

    def __init__(self, find: Callable[[], str], command: Callable[[int], Command]) -> None:
        super().__init__()
        self._find, self._command = find, command
        self.errors: list[str] = []
        self.addresses: list[str] = []
        self.acknowledged: dict[int, float] = {}

    @property
    def gap_s(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self.acknowledged.values()))

    def _run(self) -> None:
        numbers = itertools.count()
        while not self._ending.wait(0.005):
            self.addresses.append(address := self._find())
            with suppress(OSError), connect_authenticated(address, PORT, (PASSWORD,), 30.0, user=DEFAULT) as link:
                while not self._ending.wait(0.005):
                    reply = link.execute(self._command(number := next(numbers)))[0]
                    if isinstance(reply, RawErrorReply):
                        self.errors.append(reply.text)
                    else:
                        self.acknowledged[number] = time.monotonic()


def writer(find: Callable[[], str], name: str) -> Client:
    return Client(find, lambda number: ("SET", f"{name}:{number}", "1"))
