"""The Pod's TCP connections whose peers accept no data. The agent shares the server's network namespace.

Format: `Documentation/networking/proc_net_tcp.rst` in the source of Linux.
"""

import re
from array import array
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from valkeyctl.dataplane.model import Address

TICKS_PER_S = 100
_ESTABLISHED = "01"
_PROBE_TIMER = "04"
_SILENT_RETRANSMISSIONS = 3
"""The consecutive timeouts after which a peer counts as unreachable. They take at least 1.4 s."""


class _Connection(NamedTuple):
    """An established connection. `probe_ticks` is the time until the next probe of a closed window, or -1."""

    peer: str
    unsent_bytes: int
    probe_ticks: int
    retransmissions: int


def unread_bytes(min_probe_ticks: int) -> Iterator[tuple[str, int]]:
    """Yield the peers whose window is closed, with the bytes that wait. The time between probes doubles."""
    for connection in _connections():
        if connection.probe_ticks >= min_probe_ticks:
            yield str(_parse_address(connection.peer)), connection.unsent_bytes


def has_silent_peer() -> bool:
    """Return whether some peer has accepted nothing for about a second, because it reads nothing or is unreachable."""
    return any(
        connection.probe_ticks >= TICKS_PER_S // 2 or connection.retransmissions >= _SILENT_RETRANSMISSIONS
        for connection in _connections()
    )


def _connections() -> Iterator[_Connection]:
    for table in Path("/proc/net").glob("tcp*"):
        for row in table.read_text().splitlines()[1:]:
            peer, state, queues, timer, retransmissions = row.split()[2:7]
            if state == _ESTABLISHED:
                timer_kind, ticks = timer.split(":")
                probe_ticks = int(ticks, 16) if timer_kind == _PROBE_TIMER else -1
                yield _Connection(peer, int(queues.partition(":")[0], 16), probe_ticks, int(retransmissions, 16))


def _parse_address(text: str) -> Address:
    """Parse an address of `/proc/net/tcp`, which consists of 32-bit words in the machine's byte order."""
    host, port = text.split(":")
    words = array("I", [int(word, 16) for word in re.findall(".{8}", host)])
    return Address(str(ip_address(words.tobytes())), int(port, 16))
