"""The memory of clients: the loan of what the data does not use, and socket buffers, which no directive counts."""

from collections.abc import Iterator

from valkeyctl.agent.memory.reading import Reading
from valkeyctl.agent.memory.sockets import TICKS_PER_S, unread_bytes
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.memory_budget import LOAN_DIRECTIVES, MemoryBudget, with_loan, without_loan

_DISCONNECTIONS = {
    "evicted_clients": "all client buffers together exceeded `maxmemory-clients`, or too much was queued in a pause",
    "client_output_buffer_limit_disconnections": "unread replies or replication exceeded `client-output-buffer-limit`",
    "client_query_buffer_limit_disconnections": "a request exceeded `client-query-buffer-limit`",
}


def bound_buffers(link: ServerConnection, reading: Reading, last: Reading) -> Iterator[str]:
    """Update the loan, disconnect clients that do not read, and yield the causes of the disconnections since `last`."""
    _update_loan(link, reading)
    for counter, cause in _DISCONNECTIONS.items():
        if reading[counter] > last[counter]:
            yield cause
    if _disconnect_blocked_readers(link, reading):
        yield "they had stopped reading, and their socket buffers were using up the memory limit"


def _update_loan(link: ServerConnection, reading: Reading) -> None:
    usage = reading.usage
    copies = 2 if usage.child else 1
    taken = copies * reading.memory.used + reading.fragmented + reading["used_memory_vm_total"] + usage.sockets
    available = min(reading.memory.limit or usage.limit, MemoryBudget.crowded(usage.limit).maxmemory)
    step = reading.budget.reserve // 4
    spare = (available - taken) // step * step
    config = with_loan(without_loan(reading.config), spare, has_aof=bool(reading["aof_enabled"]))
    if config != reading.config:
        link.execute(("CONFIG", "SET", *(word for name in LOAN_DIRECTIVES for word in (name, config[name]))))


def _disconnect_blocked_readers(link: ServerConnection, reading: Reading) -> bool:
    """Disconnect the clients that do not read if sockets take too much memory, and return whether there were any."""
    budget = reading.budget
    # The kernel keeps a socket's buffer for minutes after the disconnection, so sockets get no loan.
    tolerated = budget.reserve // 4 if reading.is_near_limit else budget.client_buffers
    if reading.usage.sockets < tolerated:
        return False
    unread = dict(unread_bytes(0 if reading.is_near_limit else TICKS_PER_S))
    if sum(unread.values()) <= budget.reserve // 8:
        return False
    kills = [("CLIENT", "KILL", "TYPE", kind, "ADDR", peer) for peer in unread for kind in ("pubsub", "normal")]
    return 1 in link.execute(*kills)
