"""Testing directives before they are written, so that an invalid one never reaches a configuration file.

Static validation has already run. This catches what only a server can check: a locale, a `maxclients` that the host
must allow, conflicting directives, or a name that an image of unknown version lacks. Live directives are tested on a
running server. Restart-only directives are tested in a dry-run Job, as are live ones if no server is suitable.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.auth.acl import render_users
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.connection.client import Client, Dialer
from valkeyctl.dataplane.errors import ReplyError, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.dataplane.settings import changed_settings, directive, loadmodule_directive, parse_config_get
from valkeyctl.kube.api.portforward import dialer_for
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.operations.auth.user_check import RulesRejectedError, rules_rejected, try_rules
from valkeyctl.operations.config.dry_run_job import ACL_ERROR, DryRun, run_dry_run_job
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.props import InstanceRef
from valkeyctl.operations.session import kube_client

DRY_RUN_REPLY_TIMEOUT_S = 2.0
MAX_TEST_CANDIDATES = 4
"""Maximum number of members to query in search of a test server. Unreachable members are skipped."""
_UNSAFE_TO_TEST = ("maxmemory", "appendonly", "save", "cluster-node-timeout", "min-replicas-to-write")
"""Directives with effects that outlast an immediate revert: evictions, a new file, a failed peer, rejected writes."""


class ConfigRejectedError(ValkeyctlError):
    """A server rejected a desired directive, or the image is unsupported. No configuration was written."""


@dataclass(frozen=True)
class ConfigUnderTest:
    """The directives to test, and the settings needed to test them.

    Attributes:
        live: The directives that will be applied to running servers.
        version: The desired version, such as "9.1.2". Only a server of the same minor version is used for the test.
        image: The image for the dry-run Job, or "" to skip the Job.
        at_start: The directives that need a restart.
        modules: The path and the arguments of each module.
        lacks_modules: Whether the dry-run Job cannot load the instance's modules. It then skips the users.
        cluster: Whether the dry-run server runs in cluster mode.
        placement: See `DryRun`.
        users: The users whose rules must be tested.
        replaces_pods: Whether the update replaces the Pods. The new servers may know commands that the running ones
            reject, so only the dry-run Job tests the users.
    """

    live: Mapping[str, str]
    version: str
    port: int
    credentials: Mapping[str, str | None] | None
    image: str = ""
    at_start: Mapping[str, str] = field(default_factory=dict[str, str])
    modules: Sequence[Sequence[str]] = ()
    lacks_modules: bool = False
    cluster: bool = True
    users: Sequence[UserSpec] = ()
    replaces_pods: bool = False
    placement: Mapping[str, Any] = field(default_factory=dict[str, Any])


def dry_run(ref: InstanceRef, desired: ConfigUnderTest, *, live: bool, at_start: bool, engine: Engine) -> None:
    """Test the desired directives and users. Raises ConfigRejectedError or RulesRejectedError.

    If the dry-run Job cannot run, that is logged and the update continues.

    Args:
        live: Whether the live directives have changed.
        at_start: Whether the restart-only directives or the image have changed.
    """
    users = () if desired.replaces_pods else desired.users
    pending = live or bool(users)
    checked = pending and _test_on_running_server(ref, desired, desired.live if live else {}, users)
    if desired.image and (at_start or (pending and not checked) or (desired.users and desired.replaces_pods)):
        _test_in_job(ref, desired, engine)


def _test_on_running_server(
    ref: InstanceRef, desired: ConfigUnderTest, settings: Mapping[str, str], users: Sequence[UserSpec]
) -> bool:
    """Test live directives and users on a running server, and return whether a suitable server completed the test.

    The test reverts its changes immediately. If that fails, the server's agent reverts them within seconds.
    """
    api = kube_client(ref)
    try:
        credentials = read_credentials(api, ref.namespace, desired.credentials, instance=ref.instance)
        endpoints = MemberDiscovery(api, ref.namespace, ref.instance, desired.port)()
        dialer = dialer_for(ref.transport, api, ref.namespace, credentials)
        test_server = _pick_test_server(dialer, list(endpoints.values()), desired.version)
        if test_server is None:
            return False
        with closing(Client(test_server, dialer, DRY_RUN_REPLY_TIMEOUT_S)) as session:
            for user in users:
                try_rules(session, user)
            _try_settings(session, settings)
    except (ConfigRejectedError, RulesRejectedError):
        raise
    except ValkeyctlError:
        return False  # Later steps report unreachable servers.
    return True


def _test_in_job(ref: InstanceRef, desired: ConfigUnderTest, engine: Engine) -> None:
    directives = {"cluster-enabled": "yes" if desired.cluster else "no", **desired.at_start, **desired.live}
    lines = (
        *map(loadmodule_directive, desired.modules),
        *(directive(name, value) for name, value in directives.items()),
    )
    text = "".join(f"{line}\n" for line in lines)
    users = () if desired.lacks_modules else desired.users
    # Rename the users, because the script needs the server's own `default` to stop it.
    acl = render_users(replace(user, name=f"user-{index}").to_user() for index, user in enumerate(users))
    job = DryRun(ref.namespace, ref.instance, ref.owner, desired.image, text, desired.placement, acl)
    outcome = run_dry_run_job(kube_client(ref), job, engine)
    if outcome.image_problem:
        raise ConfigRejectedError(
            f"image {desired.image} is not a supported Valkey; no Pod was changed",
            cause=outcome.image_problem,
            remedy="Set `version`, or an `image` with Valkey 8.0 or later, valkey-cli and a POSIX shell.",
        )
    if error := ACL_ERROR.search(outcome.refusal):
        raise rules_rejected(users[int(error["line"]) - 1], error["cause"])
    if outcome.refusal:
        keys = "`config` or `modules`" if desired.modules else "`config`"
        raise _refused(f"a temporary server with image {desired.image}", outcome.refusal, keys=keys)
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
    current = _config_get(session, settings) if settings else {}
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
    for endpoint in sorted(endpoints, key=lambda candidate: (-candidate.member.ordinal, candidate.member.shard))[
        :MAX_TEST_CANDIDATES
    ]:
        try:
            session = Client(endpoint, dialer, DRY_RUN_REPLY_TIMEOUT_S)
            try:
                reply = session.execute([("INFO", "server", "replication")])[0]
            finally:
                session.close()
        except ValkeyctlError:
            continue
        info = reply.decode(errors="replace") if isinstance(reply, bytes) else ""
        if _same_minor_version(info, version):
            if "role:slave" in info:
                return endpoint
            primary = primary or endpoint
    return primary


def _same_minor_version(info: str, version: str) -> bool:
    minor_version = ".".join(version.split(".")[:2])
    return bool(minor_version) and f"valkey_version:{minor_version}." in info


def _config_get(session: Client, settings: Mapping[str, str]) -> dict[str, str]:
    reply = session.execute([("CONFIG", "GET", *settings)])[0]
    return parse_config_get(reply) if isinstance(reply, list) else {}


def _config_args(settings: Mapping[str, str]) -> Iterator[str]:
    return (word for pair in settings.items() for word in pair)
