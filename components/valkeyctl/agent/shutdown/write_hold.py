"""The pause of a stopping primary's writes, which lets a lagging replica catch up."""

import threading

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.write_pause import WritePause

PAUSE_MS = 1500
"""The duration of each `CLIENT PAUSE`, and so the time after which writes resume if the agent fails."""
RENEW_S = 0.1
MAX_QUEUED_BYTES = 8 << 20
"""The memory that clients may fill with waiting commands. Beyond it, the largest clients are closed."""


class WriteHold:
    """A `WritePause` of the local server that a thread renews, so that it lasts through the switchover."""

    def __init__(self, local: LocalMember) -> None:
        self._monitor = local.monitor
        self._pause = WritePause(local)
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    @property
    def is_active(self) -> bool:
        """Return whether the hold has been started and not stopped."""
        return self._thread is not None

    def start(self) -> None:
        """Pause writes until `stop` is called or the server is a replica. Idempotent; never raises."""
        if self._thread is not None:
            return
        self._pause.renew(PAUSE_MS, max_queued=MAX_QUEUED_BYTES)
        self._stopping.clear()
        self._thread = threading.Thread(target=self._renew, name="write-hold", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop renewing the pause. On a primary, what remains of it bridges the time until SIGTERM. Idempotent."""
        if self._thread is not None:
            self._stopping.set()
            self._thread.join()
            self._thread = None

    def _renew(self) -> None:
        while not self._stopping.wait(RENEW_S) and not self._monitor.state.is_replica:
            self._pause.renew(PAUSE_MS, max_queued=MAX_QUEUED_BYTES)
        if self._monitor.state.is_replica:
            self._pause.end()
