"""Parallel observation of Sentinels, and parsing of their replies.

Formats: https://valkey.io/topics/sentinel/, /commands/info/. A malformed reply raises ValueError, KeyError or
IndexError, which the caller converts to InvalidReplyError.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Client, Command
from valkeyctl.dataplane.connection.pool import ConnectionPool, observe_members, parsing_replies
from valkeyctl.dataplane.info import parse_info, parse_subfields, server_version
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.sentinel.model import SentinelOutcome, SentinelSpec, SentinelView
from valkeyctl.dataplane.sentinel.parse import UNKNOWN_NAME_ERROR, reply_commands, sentinel_reply
from valkeyctl.dataplane.settings import parse_config_get

_NO_QUORUM = "NOQUORUM"
_ID_LENGTH = 40


def observation_commands(name: str) -> tuple[Command, ...]:
    """Return the commands that observe one monitored name on a Sentinel. The parsers depend on their order."""
    info = ("INFO", "server", "sentinel", "stats")
    return info, *reply_commands(name), ckquorum_command(name), ("SENTINEL", "DEBUG")


INFO_SENTINEL: Command = ("INFO", "sentinel")


def ckquorum_command(name: str) -> Command:
    """Return the command that checks whether enough Sentinels are reachable to fail `name` over."""
    return ("SENTINEL", "CKQUORUM", name)


def parse_monitored_names(reply: object) -> Mapping[str, tuple[bool, int]]:
    """Parse `INFO sentinel`: for each monitored name, whether its primary is up, and its number of Sentinels."""
    lines = (value for key, value in parse_info(reply).items() if key.startswith("master") and "name=" in value)
    entries = [parse_subfields(line) for line in lines]
    return {entry["name"]: (entry.get("status") == "ok", int(entry["sentinels"])) for entry in entries}


def _is_expected(error: errors.ValkeyctlError) -> bool:
    """Return whether an error is a valid reply to `observation_commands`: an unknown name, or no quorum."""
    return isinstance(error, errors.ReplyError) and (UNKNOWN_NAME_ERROR in error.problem or _NO_QUORUM in error.problem)


def sentinel_view(endpoint: Endpoint, replies: Sequence[object]) -> SentinelView:
    """Parse a Sentinel's replies to `observation_commands`. Raises the first error reply that is not expected."""
    for reply in replies:
        if isinstance(reply, errors.ValkeyctlError) and not _is_expected(reply):
            raise reply
    info, own_id, primary, replicas, others, quorum, periods = replies
    if not isinstance(own_id, bytes) or len(own_id) != _ID_LENGTH:
        raise ValueError("a Sentinel ID must have 40 digits")
    fields = parse_info(info)
    base = SentinelView(
        endpoint=endpoint,
        sentinel_id=own_id.decode(),
        version=server_version(fields),
        in_tilt=fields.get("sentinel_tilt", "0") != "0",
        info_period_ms=int(parse_config_get(periods)["INFO-PERIOD"]),
        evicted_clients=int(fields.get("evicted_clients", "0")),
    )
    if isinstance(primary, errors.ReplyError):
        return base
    no_quorum = quorum.problem if isinstance(quorum, errors.ReplyError) else ""
    return replace(
        base,
        **vars(sentinel_reply(primary, replicas, others)),
        reaches_quorum=not no_quorum,
        quorum_error=no_quorum.partition(_NO_QUORUM)[2].strip(),
    )


def query_sentinels(
    pool: ConnectionPool, spec: SentinelSpec, endpoints: Mapping[Member, Endpoint]
) -> Mapping[Member, SentinelOutcome]:
    """Observe the Sentinels over pooled connections, with one round trip each."""

    def run(session: Client) -> SentinelOutcome:
        replies = session.execute(observation_commands(spec.name))
        with parsing_replies(session, "the reply is not from a Sentinel"):
            return sentinel_view(session.endpoint, replies)

    return observe_members(pool, spec.all_members, endpoints, run)
