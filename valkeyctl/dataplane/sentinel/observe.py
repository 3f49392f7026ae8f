"""Parallel observation of Sentinels and servers, and parsing of their replies.

Formats: https://valkey.io/topics/sentinel/, /commands/info/. A malformed reply raises ValueError, KeyError or
IndexError, which the caller converts to InvalidReplyError.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Client, Command, Dialer
from valkeyctl.dataplane.connection.pool import (
    TIMEOUT_S,
    ConnectionPool,
    observe_members,
    parsing_replies,
)
from valkeyctl.dataplane.info import parse_info, parse_subfields, server_version
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.replication.observe import query_members
from valkeyctl.dataplane.sentinel.model import (
    SentinelOutcome,
    SentinelSpec,
    SentinelsView,
    SentinelView,
)
from valkeyctl.dataplane.sentinel.parse import UNKNOWN_NAME_ERROR, pairs, reply_commands, sentinel_reply

_NO_QUORUM = "NOQUORUM"
_ID_LENGTH = 40


def observation_commands(name: str) -> tuple[Command, ...]:
    """Return the commands that observe one monitored name on a Sentinel. The parsers depend on their order."""
    return ("INFO", "server", "sentinel"), *reply_commands(name), ckquorum_command(name), ("SENTINEL", "DEBUG")


INFO_SENTINEL: Command = ("INFO", "sentinel")


def ckquorum_command(name: str) -> Command:
    """Return the command that checks whether enough Sentinels are reachable to fail `name` over."""
    return ("SENTINEL", "CKQUORUM", name)


def parse_monitored_names(reply: object) -> Mapping[str, tuple[bool, int]]:
    """Parse `INFO sentinel`: for each monitored name, whether its primary is up, and its number of Sentinels."""
    lines = (value for key, value in parse_info(reply).items() if key.startswith("master") and "name=" in value)
    entries = [parse_subfields(line) for line in lines]
    return {entry["name"]: (entry.get("status") == "ok", int(entry["sentinels"])) for entry in entries}


def is_expected_error(index: int, error: str) -> bool:
    """Return whether the `error` is a valid reply to `observation_commands()[index]`: an unknown name, or no quorum."""
    return 2 <= index <= 5 and (UNKNOWN_NAME_ERROR in error or (index == 5 and _NO_QUORUM in error))


def sentinel_view(endpoint: Endpoint, replies: Sequence[object], error_replies: Mapping[int, str]) -> SentinelView:
    """Parse a Sentinel's replies to `observation_commands`. `error_replies` holds each error text by index."""
    info = parse_info(replies[0])
    own_id = replies[1].decode(errors="replace") if isinstance(replies[1], bytes) else str(replies[1])
    if len(own_id) != _ID_LENGTH:
        raise ValueError("a Sentinel ID must have 40 digits")
    base = SentinelView(
        endpoint=endpoint,
        sentinel_id=own_id,
        version=server_version(info),
        in_tilt=info.get("sentinel_tilt", "0") != "0",
        info_period_ms=int(pairs(replies[6])["INFO-PERIOD"]),
    )
    if 2 in error_replies:
        return base
    return replace(
        base,
        **vars(sentinel_reply(*replies[2:5], strict=True)),
        reaches_quorum=5 not in error_replies,
        quorum_error=error_replies.get(5, "").partition(_NO_QUORUM)[2].strip(),
    )


def observe(
    spec: SentinelSpec,
    sentinels: Mapping[Member, Endpoint],
    servers: Mapping[Member, Endpoint],
    sentinel_dialer: Dialer,
    server_dialer: Dialer,
    *,
    timeout_s: float = TIMEOUT_S,
) -> SentinelsView:
    """Observe every desired or leaving Sentinel and every server in the spec. Read-only.

    One without an endpoint is `Absent`. One that returns an error, or does not answer within `timeout_s` seconds, is
    `Unreachable` with the reason. Neither case raises. Sentinels and servers have separate dialers because they use
    different credentials.
    """
    with (
        ConnectionPool(sentinel_dialer, timeout_s=timeout_s) as to_sentinels,
        ConnectionPool(server_dialer, timeout_s=timeout_s) as to_servers,
    ):
        return SentinelsView(
            query_sentinels(to_sentinels, spec, sentinels),
            query_members(to_servers, spec.servers, servers),
        )


def query_sentinels(
    pool: ConnectionPool, spec: SentinelSpec, endpoints: Mapping[Member, Endpoint]
) -> Mapping[Member, SentinelOutcome]:
    """Observe the Sentinels over pooled connections, with one round trip each."""

    def run(session: Client) -> SentinelOutcome:
        error_replies: dict[int, str] = {}
        replies = session.execute(observation_commands(spec.name))
        for index, reply in enumerate(replies):
            if isinstance(reply, errors.ValkeyctlError):
                if not (isinstance(reply, errors.ReplyError) and is_expected_error(index, reply.problem)):
                    raise reply
                error_replies[index] = reply.problem
        with parsing_replies(session, "the reply is not from a Sentinel"):
            return sentinel_view(session.endpoint, replies, error_replies)

    return observe_members(pool, spec.all_members, endpoints, run)
