"""The memory of clients: the loan of what the data does not use, and socket buffers, which no directive counts."""

import re
from array import array
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path

from valkeyctl.agent.memory.reading import Reading
from valkeyctl.agent.server.client import ServerConnection
from valkeyctl.dataplane.memory_budget import LOAN_DIRECTIVES, with_loan, without_loan
from valkeyctl.dataplane.model import Address

_DISCONNECTIONS = {
    "evicted_clients": "all client buffers together exceeded `maxmemory-clients`, or too much was queued in a pause",
    "client_output_buffer_limit_disconnections": "unread replies or replication exceeded `client-output-buffer-limit`",
    "client_query_buffer_limit_disconnections": "a request exceeded `client-query-buffer-limit`",
}
_ESTABLISHED, _PROBE_TIMER, _TICKS_PER_S = "01", "04", 100


def bound_buffers(link: ServerConnection, reading: Reading, last: Reading) -> Iterator[str]:
    """Update the loan, disconnect clients that do not read, and yield the causes of the disconnections since `last`."""
    usage, memory, budget, step = reading.usage, reading.memory, reading.budget, reading.budget.reserve // 4
    taken = memory.used * (2 if usage.child else 1) + reading.fragmented + reading["used_memory_vm_total"]
    spare = (min(memory.limit or usage.limit, budget.maxmemory) - taken - usage.sockets) // step * step
    config = with_loan(without_loan(reading.config), spare, has_aof=bool(reading["aof_enabled"]))
    if config != reading.config:
        link.execute(("CONFIG", "SET", *(word for name in LOAN_DIRECTIVES for word in (name, config[name]))))
    yield from (cause for field, cause in _DISCONNECTIONS.items() if reading[field] > last[field])
    # The kernel keeps a socket's buffer for minutes after the disconnection, so sockets get no loan.
    is_urgent = usage.used >= budget.throttle_at
    if usage.sockets >= (step if is_urgent else budget.client_buffers):
        unread = dict(unread_bytes(0 if is_urgent else _TICKS_PER_S))
        kills = [("CLIENT", "KILL", "TYPE", kind, "ADDR", peer) for peer in unread for kind in ("pubsub", "normal")]
        if sum(unread.values()) > step // 2 and 1 in link.execute(*kills):
            yield "they had stopped reading, and their socket buffers were using up the memory limit"


def unread_bytes(min_probe_ticks: int) -> Iterator[tuple[str, int]]:
    """Yield the Pod's TCP peers whose window is closed, with the bytes that wait. The time between probes doubles."""
    for table in Path("/proc/net").glob("tcp*"):
        for _, _, peer, state, queues, timer, *_ in map(str.split, table.read_text().splitlines()[1:]):
            if (state, timer[:2]) == (_ESTABLISHED, _PROBE_TIMER) and int(timer[3:], 16) >= min_probe_ticks:
                host = ip_address(array("I", [int(word, 16) for word in re.findall(".{8}", peer)]).tobytes())
                yield str(Address(str(host), int(peer[-4:], 16))), int(queues[:8], 16)
