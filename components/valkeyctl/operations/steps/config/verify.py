"""Verification, the last step of an update: every member must report the desired live directives and users.

The agents apply a change within a second or two. A mismatch on an outdated Pod is only a warning, because that Pod
may have an older agent or less memory than the directives assume.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.memory_budget import DIRECTIVES, MAXMEMORY, OUTPUT_BUFFER_LIMIT
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.settings import OBSOLETE_DIRECTIVES, STALE_READS_DIRECTIVE, changed_settings, parse_config_get
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import REFUSED_REASON
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.records.overrides import read_overrides
from valkeyctl.kube.secrets import read_user_secret
from valkeyctl.operations.inputs.session import AnySession
from valkeyctl.operations.observe.limits import PodLimits, is_lower, read_limits
from valkeyctl.operations.steps.auth.user_check import user_differences

VERIFY_TIMEOUT_S = 20.0
"""Seconds that the agents have to apply the directives."""
_MAX_LISTED = 6

_FIX_SETTING_REMEDY = "Correct the rejected entry under `config` or `users`, and run `pulumi up` again."
_AGENT_LOGS_REMEDY = "Check the agent logs of these Pods with `kubectl logs <pod> -c agent`."


class ConfigMismatchError(ValkeyctlError):
    """Members lack the desired directives. The message gives the members, their values and the servers' errors."""


@dataclass(frozen=True)
class Difference:
    """A directive or user that differs on one member. `text` names both.

    `is_capped` is whether it is a `maxmemory` that the member's agent may have lowered because of fragmentation.
    `is_obsolete` is whether the member's patch release has dropped the directive, so that no agent can apply it.
    """

    member: Member
    text: str
    is_capped: bool = False
    is_obsolete: bool = False


def verify_config(session: AnySession, deadline: Deadline, operation: Operation, *, locked: bool = False) -> list[str]:
    """Wait until every member has the desired live directives and users. Leaves the servers unchanged.

    Waits at most `VERIFY_TIMEOUT_S` seconds, and not beyond `deadline`. Returns one warning for each obsolete
    directive, and for each mismatch that remains on an outdated Pod or `is_capped`. Raises ConfigMismatchError for any
    other mismatch, KubeError, or the errors of `operation`. While a restore has `locked` clients out, all users must be
    disabled.
    """
    if not session.desired.live_settings and not session.desired.users:
        return []
    diffs: list[Difference] = []
    obsolete: list[str] = []
    poll = Poll("the agents to apply the config", min(VERIFY_TIMEOUT_S, deadline.remaining_s), POLL_S, operation)
    with ConnectionPool(session.dialer, timeout_s=TIMEOUT_S) as pool:
        for _ in poll:
            found = [*_setting_differences(session, pool), *_user_differences(session, pool, locked=locked)]
            obsolete = sorted({diff.text for diff in found if diff.is_obsolete})
            diffs = [diff for diff in found if not diff.is_obsolete]
            if not diffs:
                return obsolete
            pods = pluralize(len({diff.member for diff in diffs}), "Pod")
            poll.description = f"the agents to apply the config in {pods}: {diffs[0].text}"
    return [*obsolete, *_report_mismatches(session, diffs)]


def _query[T](
    session: AnySession, pool: ConnectionPool, request: Callable[[Client], T]
) -> dict[Member, T | ValkeyctlError]:
    """Run `request` on each desired member. One without a running Pod gets an error."""
    replies = pool.each(
        {member: at for member, at in session.discovery().items() if member in session.members}, request
    )
    return {member: replies.get(member, ValkeyctlError("its Pod is not running")) for member in session.members}


def _setting_differences(session: AnySession, pool: ConnectionPool) -> list[Difference]:
    """Run `CONFIG GET` on every member, and return the directives that differ from those for its Pod's memory limit."""
    limits = read_limits(session.discovery)
    overrides = read_overrides(session.api, session.ref.namespace, session.ref.instance)
    overridden = {one.subject for one in overrides.settings if one.applies_to(session.desired.live_settings)}
    if MAXMEMORY in overridden:
        overridden.add(OUTPUT_BUFFER_LIMIT)  # See `with_replication_buffer`.

    def config_get(connection: Client) -> Mapping[str, str]:
        (reply,) = raise_errors(connection.execute([("CONFIG", "GET", *{*session.desired.live_settings, *DIRECTIVES})]))
        return parse_config_get(reply) if isinstance(reply, list) else {}

    mismatches: list[Difference] = []
    for member, actual in _query(session, pool, config_get).items():
        if isinstance(actual, ValkeyctlError):
            mismatches.append(Difference(member, f"cannot read the config of {member}: {actual.problem}"))
            continue
        limit = limits.get(member, PodLimits())
        for name, value in changed_settings(limit.fit(session.desired.live_settings), actual).items():
            if name in overridden:
                continue
            if name == STALE_READS_DIRECTIVE and actual.get(name) == "no":
                continue  # The agent keeps it off on a member without data, such as a cluster node without slots.
            if name in OBSOLETE_DIRECTIVES and name not in actual:
                text = f"{name} has no effect, because this release of Valkey has dropped it; delete it from `config`"
                mismatches.append(Difference(member, text, is_obsolete=True))
                continue
            found = repr(actual[name]) if name in actual else "not reported"
            capped = name == MAXMEMORY and bool(limit.actual) and is_lower(int(actual.get(name, 0)), int(value))
            mismatches.append(Difference(member, f"{name} on {member} is {found}, expected {value!r}", capped))
    return mismatches


def _user_differences(session: AnySession, pool: ConnectionPool, *, locked: bool) -> list[Difference]:
    """Compare the users of every member with the desired ones, and with the current contents of their Secrets."""
    users = [replace(user, enabled=False) if locked else user for user in session.desired.users]
    if not users:
        return []
    hashes = {user.name: read_user_secret(session.api, session.ref.namespace, user) for user in users if user.secret}
    mismatches: list[Difference] = []
    for member, result in _query(session, pool, lambda connection: user_differences(connection, users, hashes)).items():
        problems = [result.problem] if isinstance(result, ValkeyctlError) else result
        mismatches += [Difference(member, f"{member}: {problem}") for problem in problems]
    return mismatches


def verify_modules(session: AnySession, paths: Sequence[str]) -> None:
    """Check with `MODULE LIST` that every member has loaded the modules at `paths`. Read-only.

    Raises ConfigMismatchError if a module is missing or a member does not respond, or KubeError.
    """
    if not paths:
        return

    def loaded_paths(connection: Client) -> set[str]:
        (reply,) = raise_errors(connection.execute([("MODULE", "LIST")]))
        modules = (dict(zip(entry[::2], entry[1::2], strict=True)) for entry in cast("list[list[Any]]", reply))
        return {module[b"path"].decode(errors="replace") for module in modules}

    with ConnectionPool(session.dialer, timeout_s=TIMEOUT_S) as pool:
        replies = _query(session, pool, loaded_paths)
    problems: list[str] = []
    for member, loaded in replies.items():
        if isinstance(loaded, ValkeyctlError):
            problems.append(f"{member}: {loaded.problem}")
        else:
            problems += [f"{member} lacks {path}" for path in paths if path not in loaded]
    if problems:
        raise ConfigMismatchError(
            "cannot confirm that every server has loaded the `modules`",
            cause="; ".join(problems[:_MAX_LISTED]),
            where=session.ref.instance,
            remedy="Run `pulumi up` again. If a module is still missing, change `restart` to replace the Pods.",
        )


def _report_mismatches(session: AnySession, found: list[Difference]) -> list[str]:
    states = {pod_state.member: pod_state for pod_state in read_pod_states(session.discovery, session.members)}
    deferred = [diff for diff in found if diff.member in states and states[diff.member].outdated]
    wrong = [diff for diff in found if diff not in deferred and not diff.is_capped]
    if not wrong:
        outdated = "the Pod is outdated, and gets the change when it is replaced"
        capped = "its agent lowers it while fragmentation uses up the memory limit"
        return [f"{diff.text}; {outdated if diff in deferred else capped}" for diff in found]
    shown = "; ".join(diff.text for diff in wrong[:_MAX_LISTED])
    more = f"; and {len(wrong) - _MAX_LISTED} more" if len(wrong) > _MAX_LISTED else ""
    pods = {states[diff.member].pod for diff in wrong if diff.member in states}
    refusals = _refusals(session.api, session.ref.namespace, pods)
    raise ConfigMismatchError(
        f"the config was not applied within {VERIFY_TIMEOUT_S:.0f} s: {shown}{more}",
        cause="; ".join(refusals),
        where=session.ref.instance,
        remedy=_FIX_SETTING_REMEDY if refusals else _AGENT_LOGS_REMEDY,
    )


def _refusals(api: Api, namespace: str, pods: set[str]) -> list[str]:
    """Return the latest Event message about a rejected directive for up to three of these Pods, if readable."""
    try:
        events = api.items(path_of("v1", "events", namespace), {"fieldSelector": f"reason={REFUSED_REASON}"})
    except KubeError:
        return []
    events.sort(key=lambda event: str(event.get("lastTimestamp") or ""))
    newest = {(event.get("involvedObject") or {}).get("name"): str(event.get("message") or "") for event in events}
    return [newest[pod] for pod in sorted(pods) if pod in newest][:3]
