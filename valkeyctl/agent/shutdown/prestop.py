"""The preStop hook of all topologies. Its script sends a request over an `IpcChannel`, and returns on any answer."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from valkeyctl.agent.env import PRESTOP_SWITCHOVER_S
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.log import Log
from valkeyctl.agent.shutdown.teardown import SOURCE, TEARDOWN_OUTCOME


class PreStop:
    """The handler of preStop requests."""

    def __init__(
        self,
        channel: IpcChannel,
        switch_over: Callable[[float], str],
        log: Log,
        *,
        teardown: Callable[[], bool],
        wait: Callable[[Callable[[], None]], None],
        before: Callable[[], None] = lambda: None,
        after: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the handler.

        Args:
            channel: The channel on which the hook sends its request.
            switch_over: Switches over and returns the outcome; see `ShutdownSwitchover.to_best_replica`.
            teardown: `TeardownShutdown.prepare`, which is called first. If it returns True, nothing else is called.
            wait: `LastCopyGuard.wait`, which is called next.
            before: Called before the switchover.
            after: Called after the switchover, whatever its outcome.
        """
        self._channel = channel
        self._switch_over = switch_over
        self._before = before
        self._after = after
        self._log = log
        self._teardown = teardown
        self._wait = wait

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Handle requests until `stopping` is set."""
        while not stopping.is_set():
            beat()
            token = self._channel.pending_token()
            if token and self._teardown():
                self._channel.answer(token, TEARDOWN_OUTCOME)
            elif token:
                self._wait(self._channel.keepalive(beat))
                self._before()
                outcome = self._switch_over(time.monotonic() + PRESTOP_SWITCHOVER_S)
                self._log.info(SOURCE, outcome)
                self._after()
                self._channel.answer(token, outcome)
            self._channel.wait(1.0)
