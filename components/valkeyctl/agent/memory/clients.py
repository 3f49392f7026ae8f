"""The memory of clients: the loan of what the data does not use, and socket buffers, which no directive counts."""

from collections.abc import Iterator

from valkeyctl.agent.memory.reading import Reading
from valkeyctl.agent.memory.sockets import TICKS_PER_S, unread_bytes
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.memory_budget import LOAN_DIRECTIVES, MAXMEMORY_CLIENTS, MemoryBudget, with_loan, without_loan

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
    config = with_loan(without_loan(reading.config), _lendable(reading), has_aof=bool(reading["aof_enabled"]))
    if config != reading.config:
        link.execute(("CONFIG", "SET", *(word for name in LOAN_DIRECTIVES for word in (name, config[name]))))


def _lendable(reading: Reading) -> int:
    """Return the `spare` for `with_loan`: the bytes that the data leaves free, or what keeps the clients connected."""
    usage = reading.usage
    copies = 2 if usage.child else 1
    taken = copies * reading.memory.used + reading.fragmented + reading["used_memory_vm_total"] + usage.sockets
    available = min(reading.memory.limit or usage.limit, MemoryBudget.crowded(usage.limit).maxmemory)
    step = reading.budget.reserve // 4
    spare = (available - taken) // step * step
    held = reading["mem_clients_normal"]
    lent = reading.config[MAXMEMORY_CLIENTS]
    if held > spare or not lent.isdecimal():  # A percentage from the spec gets no loan.
        return spare
    # Valkey keeps the buffer of a large request for a moment after its value has taken a part of the free memory.
    # A lower `maxmemory-clients` would then disconnect that client, although everything fits.
    kept = min((held // step + 1) * step, int(lent))
    return max(spare, 2 * kept - reading.budget.client_buffers)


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
