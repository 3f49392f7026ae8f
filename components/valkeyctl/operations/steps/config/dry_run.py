"""Testing directives before they are written, so that an invalid one never reaches a configuration file.

Static validation has already run. This catches what only a server can check: a locale, a `maxclients` that the host
must allow, conflicting directives, or a name that an image of unknown version lacks. Live directives are tested on a
running server. Restart-only directives are tested in a dry-run Job, as are live ones if no server is suitable.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial

from valkeyctl.dataplane.auth.acl import render_users
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.connection.client import Client, Dialer
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import ReplyError, ValkeyctlError
from valkeyctl.dataplane.info import minor_version, parse_info
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.settings import changed_settings, directive, loadmodule_directive, parse_config_get
from valkeyctl.kube.pods.variables import escape_dollars
from valkeyctl.operations.observe.servers import read_servers
lazy from valkeyctl.operations.inputs.change import Change, PreflightInputs
lazy from valkeyctl.operations.inputs.engine import Engine
lazy from valkeyctl.operations.inputs.instance import StartInputs
lazy from valkeyctl.operations.inputs.session import dialer_of
lazy from valkeyctl.operations.steps.auth.user_check import RulesRejectedError, rules_rejected, try_rules
lazy from valkeyctl.operations.steps.config.dry_run_job import (
    DRY_RUN_TIMEOUT_S,
    UNSUPPORTED_IMAGE_EXIT_CODE,
    DryRunResult,
    run_in_job,
)

DRY_RUN_REPLY_TIMEOUT_S = 2.0
MAX_TEST_CANDIDATES = 4
"""The number of members to query in search of a test server. Unreachable members are skipped."""
_UNSAFE_TO_TEST = ("maxmemory", "appendonly", "save", "cluster-node-timeout", "min-replicas-to-write")
"""Directives with effects that outlast an immediate revert: evictions, a new file, a failed peer, rejected writes."""


class ConfigRejectedError(ValkeyctlError):
    """A server rejected a desired directive, or the image is unsupported. No configuration was written."""


def dry_run_config(change: Change) -> None:
    """Test the directives and users if they or the image changed. Raises ConfigRejectedError or RulesRejectedError.

    If the dry-run Job cannot run, that is logged and the update continues.
    """
    old = change.old
    new = change.as_pause
    # An unchanged directive may be overridden, and the test would undo that for a moment.
    settings = {name: value for name, value in new.live_settings.items() if value != old.live_settings.get(name)}
    restarts = new.start is not None and new.start != old.start
    users = [user for user in new.users if restarts or user not in old.users]
    # The new servers may know commands that the running ones reject, so only the Job can test the users for them.
    replaces_pods = new.workload_revision != old.workload_revision
    live_users = () if replaces_pods else users
    is_untested = bool(settings or live_users) and not _test_on_running_server(new, settings, live_users)
    needs_job = restarts or is_untested or (users and replaces_pods)
    if new.start is not None and needs_job:
        _test_in_job(new, new.start, users, change.engine)


def dry_run_sentinel_image(change: Change) -> None:
    """Test the image of the instance's own Sentinels if it changed. Raises ConfigRejectedError."""
    new = change.new
    start = new.sentinel_start
    tested = change.old.sentinel_start
    if start and (tested is None or start.image != tested.image):
        defaults = replace(new, settings={}, dry_run_placement=start.placement)
        _test_in_job(defaults, StartInputs(start.image), (), change.engine)


def dry_run_setting(pool: ConnectionPool, endpoints: Mapping[Member, Endpoint], name: str, value: str) -> bool:
    """Test a live directive on one server, and revert it. Prefers a replica, because it takes no client writes.

    Returns whether a server completed the test. Raises ConfigRejectedError.
    """
    # A connection to every member would delay the command, so the others are queried only if the first do not respond.
    ordered = sorted(endpoints.items())
    servers = read_servers(pool, dict(ordered[:MAX_TEST_CANDIDATES]))
    servers = servers or read_servers(pool, dict(ordered[MAX_TEST_CANDIDATES:]))
    if not servers:
        return False
    member = min(servers, key=lambda candidate: servers[candidate].is_primary)
    outcome = pool.each({member: endpoints[member]}, partial(_try_settings, settings={name: value}))[member]
    if isinstance(outcome, ConfigRejectedError):
        outcome.remedy = "Pass another value."
        raise outcome
    return outcome is None


def _test_on_running_server(new: PreflightInputs, settings: Mapping[str, str], users: Sequence[UserSpec]) -> bool:
    """Test live directives and users on a running server, and return whether a suitable server completed the test.

    The test reverts its changes immediately. If that fails, the server's agent reverts them within seconds.
    """
    try:
        dialer = dialer_of(new, new.api)
        test_server = _pick_test_server(dialer, list(new.discovery().values()), new.version)
        if test_server is None:
            return False
        with closing(Client(test_server, dialer, DRY_RUN_REPLY_TIMEOUT_S)) as session:
            for user in users:
                try_rules(session, user)
            _try_settings(session, settings)
    except ConfigRejectedError, RulesRejectedError:
        raise
    except ValkeyctlError:
        return False  # Later steps report unreachable servers.
    return True


def _test_in_job(new: PreflightInputs, start: StartInputs, users: Sequence[UserSpec], engine: Engine) -> None:
    directives = {"cluster-enabled": "no" if new.is_replication_group else "yes", **start.settings, **new.live_settings}
    lines = (
        *map(loadmodule_directive, start.modules),
        *(directive(name, value) for name, value in directives.items()),
    )
    text = "".join(f"{line}\n" for line in lines)
    if start.lacks_modules:
        users = ()
    # Rename the users, because the script needs the server's own `default` to stop it.
    acl = render_users(replace(user, name=f"user-{index}").to_user() for index, user in enumerate(users))
    outcome = run_dry_run_job(new, start.image, text, acl, engine)
    if outcome.image_problem:
        raise ConfigRejectedError(
            f"image {start.image} is not a supported Valkey; no Pod was changed",
            cause=outcome.image_problem,
            remedy="Set `version`, or an `image` with Valkey 8.0 or later, valkey-cli and a POSIX shell.",
        )
    keys = "`config` or `modules`" if start.modules else "`config`"
    if outcome.is_unresponsive:
        raise ConfigRejectedError(
            f"a temporary server with image {start.image} did not respond; nothing was written",
            cause=f"it started with the config, but did not shut down on request within {DRY_RUN_TIMEOUT_S:.0f} s",
            remedy=f"Correct the changed setting under {keys}. If its Kubernetes node was overloaded, try again.",
        )
    if error := _ACL_ERROR.search(outcome.refusal):
        raise rules_rejected(users[int(error["line"]) - 1], error["cause"])
    if outcome.refusal:
        raise _refused(f"a temporary server with image {start.image}", outcome.refusal, keys=keys)
    if outcome.skip_reason:
        engine.info(f"skipped the config dry run: {outcome.skip_reason}")


def _refused(server: str, cause: str, where: str = "", keys: str = "`config`") -> ConfigRejectedError:
    return ConfigRejectedError(
        f"{server} rejected the config; nothing was written",
        where=where,
        cause=cause,
        remedy=f"Correct the setting under {keys}.",
    )


def _try_settings(session: Client, settings: Mapping[str, str]) -> None:
    """Apply the settings with `CONFIG SET` and revert them. Raises ConfigRejectedError, or as `Client.execute`."""
    reply = session.execute([("CONFIG", "GET", *settings)])[0] if settings else None
    current = parse_config_get(reply) if isinstance(reply, list) else {}
    # A directive that this server lacks belongs to another version. Unknown names are reported elsewhere.
    testable = {name: value for name, value in settings.items() if name in current and name not in _UNSAFE_TO_TEST}
    changed = changed_settings(testable, current)
    if not changed:
        return
    reply = session.execute([("CONFIG", "SET", *_config_args(changed))])[0]
    if isinstance(reply, ReplyError):
        raise _refused("a running server", reply.cause, reply.where)
    session.execute([("CONFIG", "SET", *_config_args({name: current[name] for name in changed}))])


def _pick_test_server(dialer: Dialer, endpoints: list[Endpoint], version: str) -> Endpoint | None:
    """Return a reachable member of the desired minor version. Prefer a replica, because it takes no client writes."""
    primary: Endpoint | None = None
    candidates = sorted(endpoints, key=lambda candidate: (-candidate.member.ordinal, candidate.member.shard))
    for endpoint in candidates[:MAX_TEST_CANDIDATES]:
        try:
            with closing(Client(endpoint, dialer, DRY_RUN_REPLY_TIMEOUT_S)) as session:
                reply = session.execute([("INFO", "server", "replication")])[0]
        except ValkeyctlError:
            continue
        info = parse_info(reply) if isinstance(reply, bytes) else {}
        if minor_version(version) and minor_version(info.get("valkey_version", "")) == minor_version(version):
            if info["role"] == "slave":
                return endpoint
            primary = primary or endpoint
    return primary


def _config_args(settings: Mapping[str, str]) -> Iterator[str]:
    return (word for pair in settings.items() for word in pair)


#: After the checks of the image, the container's exit code is the server's own. The server exits with an error if it
#: rejects the file, and otherwise on `SHUTDOWN NOSAVE`. It listens only on a Unix socket, so no client can reach it.
_SCRIPT = f"""unsupported() {{ echo "$1"; exit {UNSUPPORTED_IMAGE_EXIT_CODE}; }}
for program in valkey-server valkey-cli; do command -v $program >/dev/null || unsupported "it has no $program"; done
version=$(valkey-server --version) version=${{version#* v=}}
case $version in [0-7].*) unsupported "its server has version ${{version%% *}}" ;; esac
printf '%s' "$SETTINGS" >valkey.conf
printf '%s' "$USERS" >users.acl
(while kill -0 $$ && ! valkey-cli -s ./socket shutdown nosave; do sleep 0.1; done) >/dev/null 2>&1 &
exec valkey-server valkey.conf --port 0 --unixsocket ./socket --aclfile users.acl
"""
#: The server's report of the first invalid line in the ACL file.
_ACL_ERROR = re.compile(r"users\.acl:(?P<line>\d+): (?P<cause>.*?)\s*(users\.acl:\d+:|WARNING: |$)")


def run_dry_run_job(inputs: PreflightInputs, image: str, text: str, acl: str, operation: Operation) -> DryRunResult:
    """Start an empty, isolated server with `run_in_job`, and return the outcome.

    The server runs `image` with `text` as its `valkey.conf`, and `acl` as its ACL file.
    """
    container = {
        "image": image,
        "command": ["sh", "-c", escape_dollars(_SCRIPT)],
        "env": [{"name": "SETTINGS", "value": escape_dollars(text)}, {"name": "USERS", "value": escape_dollars(acl)}],
    }
    return run_in_job(inputs, container, f"a temporary server with image {image} to test the config", operation)
