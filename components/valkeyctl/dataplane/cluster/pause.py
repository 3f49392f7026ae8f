"""Pausing writes with `CLIENT PAUSE`, and the checks of the disks before all servers stop."""

from collections.abc import Callable, Mapping

from valkeyctl.dataplane.connection.client import Client, Command, Dialer, raise_errors
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ReplyTimeoutError, ValkeyctlError
from valkeyctl.dataplane.info import aof_problem, parse_info, persistence_problem
from valkeyctl.dataplane.model import Endpoint, Member

Endpoints = Mapping[Member, Endpoint]

MAX_ATTEMPTS = 4
"""The number of attempts, of `TIMEOUT_S` each, before a server that does not reply counts as failed."""


def set_config(dialer: Dialer, endpoints: Endpoints, settings: Mapping[str, str]) -> Mapping[Member, ValkeyctlError]:
    """Apply `settings` to all servers with `CONFIG SET`. Return the errors by member. Idempotent."""
    if not settings:
        return {}
    return execute_on(dialer, endpoints, [("CONFIG", "SET", *(word for pair in settings.items() for word in pair))])


def pause_writes(dialer: Dialer, primaries: Endpoints, *, for_s: float) -> Mapping[Member, ValkeyctlError]:
    """Run `CLIENT PAUSE WRITE` on the primaries for `for_s` seconds. Return the errors by member.

    Paused writes are not acknowledged: they either run after the pause, or the client sees the connection close if the
    server stops first. Calling this again restarts the timer. Do not call it on a replica that is behind, because it
    would also pause the writes from its primary (seen on 8.1 and 9.1).
    """
    return execute_on(dialer, primaries, [("CLIENT", "PAUSE", round(for_s * 1000), "WRITE")])


def unpause_writes(dialer: Dialer, endpoints: Endpoints) -> Mapping[Member, ValkeyctlError]:
    """Run `CLIENT UNPAUSE` on the servers. Return the errors by member. Idempotent."""
    return execute_on(dialer, endpoints, [("CLIENT", "UNPAUSE")])


def disk_problems(dialer: Dialer, endpoints: Endpoints) -> Mapping[Member, str]:
    """Return the problem of each server that failed to write its AOF (or RDB, without AOF) or could not be queried."""
    return _persistence_problems(dialer, endpoints, persistence_problem)


def aof_problems(dialer: Dialer, endpoints: Endpoints) -> Mapping[Member, str]:
    """Return the problem of each server whose AOF is not complete yet or that could not be queried."""
    return _persistence_problems(dialer, endpoints, aof_problem)


def _persistence_problems(
    dialer: Dialer, endpoints: Endpoints, problem_of: Callable[[Mapping[str, str]], str]
) -> Mapping[Member, str]:
    def query(session: Client) -> str:
        reply = raise_errors(session.execute([("INFO", "persistence")]))[0]
        return problem_of(parse_info(reply) if isinstance(reply, bytes) else {})

    results = _each_with_retry(dialer, endpoints, query)
    messages = {member: str(answer) for member, answer in results.items()}
    return {member: problem for member, problem in messages.items() if problem}


def execute_on(dialer: Dialer, endpoints: Endpoints, commands: list[Command]) -> Mapping[Member, ValkeyctlError]:
    """Run idempotent `commands` on each server, and retry timeouts. Return the errors by member."""
    results = _each_with_retry(dialer, endpoints, lambda session: raise_errors(session.execute(commands)))
    return {member: error for member, error in results.items() if isinstance(error, ValkeyctlError)}


def _each_with_retry[ResultT](
    dialer: Dialer, endpoints: Endpoints, query: Callable[[Client], ResultT]
) -> Mapping[Member, ResultT | ValkeyctlError]:
    """Call `query` for all members and retry timeouts, which a busy machine can cause. `query` must be idempotent."""
    with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
        results = dict(pool.each(endpoints, query))
        for _ in range(MAX_ATTEMPTS - 1):
            timed_out = {
                member: endpoints[member] for member, result in results.items() if isinstance(result, ReplyTimeoutError)
            }
            results |= pool.each(timed_out, query)
        return results
