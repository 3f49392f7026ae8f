"""Checks of the image, `valkey.conf` and the ACL users: a dry run before the update, and verification after it."""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Protocol, cast

from valkeyctl.dataplane.auth.acl import render_users
from valkeyctl.dataplane.auth.users import UserSpec
from valkeyctl.dataplane.connection.client import Client, Dialer
from valkeyctl.dataplane.connection.pool import MAX_PARALLEL, TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import ReplyError, ValkeyctlError
from valkeyctl.dataplane.memory_budget import DIRECTIVES, MAXMEMORY
from valkeyctl.dataplane.model import Endpoint, Member, one_line, pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.settings import changed_settings, directive, loadmodule_directive, parse_config_get
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.portforward import dialer_for
from valkeyctl.kube.labels import (
    NAME_LABEL,
    NO_MESH_ANNOTATIONS,
    NO_MESH_LABELS,
    OWNER_ANNOTATION,
    REFUSED_REASON,
    instance_labels,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import NO_CAPACITY_REASONS, exit_message_of, pod_state_of, read_pod_states
from valkeyctl.kube.secrets import read_credentials, read_user_secret
from valkeyctl.operations.auth.user_check import RulesRejectedError, rules_rejected, try_rules, user_differences
from valkeyctl.operations.memory.limits import PodLimits, is_lower, read_limits
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.props import InstanceRef
from valkeyctl.operations.session import kube_client

# ----------------------------------------------------------------------------------------------------------------------
# The dry-run Job, which starts a server with the given directives and stops it again.
#
# A Job is used instead of a bare Pod so that Kubernetes cleans up if the update is killed.

#: Seconds to wait for the dry-run Pod: long enough to pull the image without delaying the update too much.
DRY_RUN_TIMEOUT_S = 30.0
_POLL_S = 0.15
#: Seconds after which Kubernetes stops an abandoned Job, and after which it deletes a finished one.
_JOB_TTL_S = 60
#: Exit codes from this value up mean that the container was killed or its command did not run.
_FIRST_RUNTIME_EXIT_CODE = 125
_UNSUPPORTED_IMAGE_EXIT_CODE = 64
#: The container runtime's error for an image without a shell.
_NO_SHELL = '"sh": executable file not found'
#: After the checks of the image, the container's exit code is the server's own. The server exits with an error if it
#: rejects the file, and otherwise on `SHUTDOWN NOSAVE`. It listens only on a Unix socket, so no client can reach it.
_SCRIPT = f"""unsupported() {{ echo "$1"; exit {_UNSUPPORTED_IMAGE_EXIT_CODE}; }}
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


@dataclass(frozen=True)
class DryRun:
    """A dry run of `image` with `text` as its `valkey.conf`, and `acl` as its ACL file.

    `placement` holds extra Pod spec fields, so that the Pod is admitted, is scheduled and pulls its image like the
    instance's Pods.
    """

    namespace: str
    instance: str
    owner: str
    image: str
    text: str
    placement: Mapping[str, Any] = field(default_factory=dict[str, Any])
    acl: str = ""


@dataclass(frozen=True)
class DryRunResult:
    """The result of a dry run. All fields are "" if the server started.

    Attributes:
        refusal: The server's error message.
        image_problem: Why the image is not a supported Valkey.
        skip_reason: Why the dry run could not be performed.
    """

    refusal: str = ""
    image_problem: str = ""
    skip_reason: str = ""


def run_dry_run_job(api: Api, job: DryRun, operation: Operation) -> DryRunResult:
    """Start an empty, isolated server in a Job, return the outcome, and delete the Job.

    A Kubernetes error is returned in `DryRunResult.skip_reason` instead of raised.
    """
    name = f"{job.instance}-dry-run-{secrets.token_hex(3)}"
    jobs = path_of("batch/v1", "jobs", job.namespace)
    try:
        api.create(jobs, _job(name, job))
    except KubeError as error:
        return DryRunResult(skip_reason=error.problem)
    try:
        return _wait(api, job, name, operation)
    except KubeError as error:
        return DryRunResult(skip_reason=error.problem)
    finally:
        with suppress(KubeError):  # The Job's TTL removes it otherwise.
            api.delete(f"{jobs}/{name}")


def _wait(api: Api, job: DryRun, name: str, operation: Operation) -> DryRunResult:
    pods, query = path_of("v1", "pods", job.namespace), {"labelSelector": f"batch.kubernetes.io/job-name={name}"}
    reason = "the dry-run Job created no Pod"
    for _ in Poll(
        f"a temporary server with image {job.image} to test the config", DRY_RUN_TIMEOUT_S, _POLL_S, operation
    ):
        for pod in api.items(pods, query):
            outcome = outcome_of(pod)
            if outcome is not None:
                return outcome
            reason = "the dry-run Pod did not start"
    return DryRunResult(skip_reason=f"{reason} within {DRY_RUN_TIMEOUT_S:.0f} s")


def outcome_of(pod: Object) -> DryRunResult | None:
    """Return the outcome of a dry-run Pod, or None if it may still produce one. Pure."""
    for container in (pod.get("status") or {}).get("containerStatuses") or []:
        terminated = (container.get("state") or {}).get("terminated")
        if container.get("name") == "dry-run" and terminated:
            code, output = int(terminated.get("exitCode") or 0), exit_message_of(str(terminated.get("message") or ""))
            if code == _UNSUPPORTED_IMAGE_EXIT_CODE:
                return DryRunResult(image_problem=output or "it has no supported valkey-server")
            if _NO_SHELL in str(terminated.get("message")):
                return DryRunResult(image_problem="it has no sh")
            if 0 < code < _FIRST_RUNTIME_EXIT_CODE:
                return DryRunResult(refusal=output or f"the server exited with code {code}")
            return DryRunResult(
                skip_reason=f"the server did not run: {output or terminated.get('reason')}" if code else ""
            )
    states = pod_state_of(Member(0, 0), pod, None)
    if states.stuck or states.reason in NO_CAPACITY_REASONS:
        return DryRunResult(skip_reason=one_line(f"{states.reason}: {states.message}"))
    return None


def _job(name: str, job: DryRun) -> Object:
    # A different name label keeps the instance's Services, PodDisruptionBudget and NetworkPolicy from selecting it.
    labels = {**instance_labels(job.instance, "dry-run"), NAME_LABEL: "valkey-dry-run"}
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "labels": labels, "annotations": {OWNER_ANNOTATION: job.owner}},
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": _JOB_TTL_S,
            "ttlSecondsAfterFinished": _JOB_TTL_S,
            "template": {
                "metadata": {"labels": labels | NO_MESH_LABELS, "annotations": NO_MESH_ANNOTATIONS},
                "spec": _pod(job),
            },
        },
    }


def _pod(job: DryRun) -> Object:
    """Return a Pod spec that meets the `restricted` Pod Security Standard, with limits in case a quota needs them."""
    amounts = {"cpu": "250m", "memory": "128Mi"}
    return {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 1,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": 999,
            "runAsGroup": 999,
            "fsGroup": 999,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        **job.placement,
        "containers": [
            {
                "name": "dry-run",
                "image": job.image,
                "command": ["sh", "-c", _escape_dollars(_SCRIPT)],
                "workingDir": "/dry-run",
                "env": [
                    {"name": "SETTINGS", "value": _escape_dollars(job.text)},
                    {"name": "USERS", "value": _escape_dollars(job.acl)},
                ],
                "resources": {"requests": amounts, "limits": amounts},
                "securityContext": {
                    "allowPrivilegeEscalation": False,
                    "readOnlyRootFilesystem": True,
                    "capabilities": {"drop": ["ALL"]},
                },
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "volumeMounts": [{"name": "dry-run", "mountPath": "/dry-run"}],
            }
        ],
        "volumes": [{"name": "dry-run", "emptyDir": {"sizeLimit": "64Mi"}}],
    }


def _escape_dollars(text: str) -> str:
    """Escape `$` as `$$`, because Kubernetes expands `$` references in commands and environment values."""
    return text.replace("$", "$$")


# ----------------------------------------------------------------------------------------------------------------------
# Testing directives before they are written, so that an invalid one never reaches a configuration file.
#
# Static validation has already run. This catches what only a server can check: a locale, a `maxclients` that the host
# must allow, conflicting directives, or a name that an image of unknown version lacks. Live directives are tested on a
# running server. Restart-only directives are tested in a dry-run Job, as are live ones if no server is suitable.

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
    if error := _ACL_ERROR.search(outcome.refusal):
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


# ----------------------------------------------------------------------------------------------------------------------
# Verification, the last step of an update: every member must report the desired live directives and users.
#
# The agents apply a change within a second or two. A mismatch on an outdated Pod is only a warning, because that Pod
# may have an older agent or less memory than the directives assume.

VERIFY_TIMEOUT_S = 20.0
"""Seconds that the agents have to apply the directives."""
_VERIFY_POLL_S = 0.25
_MAX_LISTED = 6
_FIX_SETTING_REMEDY = "Correct the rejected entry under `config` or `users`, and run `pulumi up` again."
_AGENT_LOGS_REMEDY = "Check the agent logs of these Pods with `kubectl logs <pod> -c agent`."


class ConfigMismatchError(ValkeyctlError):
    """Members lack the desired directives. The message gives the members, their values and the servers' errors."""


class VerifySession(Protocol):
    """The part of a session that verification needs, for any topology."""

    @property
    def live_settings(self) -> Mapping[str, str]:
        """Return the directives that every running server must have, in the form that `CONFIG GET` returns."""
        ...

    @property
    def users(self) -> Sequence[UserSpec]:
        """Return the ACL users that every running server must have, except the system users."""
        ...

    @property
    def members(self) -> Sequence[Member]:
        """Return the desired members."""
        ...

    @property
    def api(self) -> Api:
        """Return the Kubernetes client."""
        ...

    @property
    def ref(self) -> InstanceRef:
        """Return the instance's location."""
        ...

    @property
    def dialer(self) -> Dialer:
        """Return the dialer for the servers."""
        ...

    @property
    def discovery(self) -> MemberDiscovery:
        """Return the discovery of the members' endpoints."""
        ...


@dataclass(frozen=True)
class Difference:
    """A directive or user that differs on one member. `text` names both.

    `is_capped` is whether it is a `maxmemory` that the member's agent may have lowered because of fragmentation.
    """

    member: Member
    text: str
    is_capped: bool = False

    def __str__(self) -> str:
        return self.text


def verify_config(session: VerifySession, deadline: Deadline, operation: Operation) -> list[str]:
    """Wait until every member has the desired live directives and users. Leaves the servers unchanged.

    Waits at most `VERIFY_TIMEOUT_S` seconds, and not beyond `deadline`. Returns one warning for each
    mismatch that remains on an outdated Pod or `is_capped`. Raises ConfigMismatchError for any other mismatch,
    KubeError, or the errors of `operation`.
    """
    if not session.live_settings and not session.users:
        return []
    diffs: list[Difference] = []
    poll = Poll(
        "the agents to apply the config", min(VERIFY_TIMEOUT_S, deadline.remaining_s), _VERIFY_POLL_S, operation
    )
    with ConnectionPool(session.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL) as pool:
        for _ in poll:
            diffs = [*_setting_differences(session, pool), *_user_differences(session, pool)]
            if not diffs:
                return []
            pods = pluralize(len({diff.member for diff in diffs}), "Pod")
            poll.description = f"the agents to apply the config in {pods}: {diffs[0]}"
    return _report_mismatches(session, diffs)


def _endpoints(session: VerifySession) -> dict[Member, Endpoint]:
    endpoints = session.discovery()
    return {member: endpoints[member] for member in session.members if member in endpoints}


def _setting_differences(session: VerifySession, pool: ConnectionPool) -> list[Difference]:
    """Run `CONFIG GET` on every member, and return the directives that differ from those for its Pod's memory limit."""
    limits = read_limits(session.discovery)

    def config_get(connection: Client) -> Mapping[str, str]:
        reply = connection.execute([("CONFIG", "GET", *{*session.live_settings, *DIRECTIVES})])[0]
        if isinstance(reply, ValkeyctlError):
            raise reply
        return parse_config_get(reply) if isinstance(reply, list) else {}

    replies = pool.each(_endpoints(session), config_get)
    mismatches: list[Difference] = []
    for member in session.members:
        result = replies.get(member, {})
        actual = {} if isinstance(result, ValkeyctlError) else result
        limit = limits.get(member, PodLimits())
        for name, value in changed_settings(limit.fit(session.live_settings), actual).items():
            found = repr(actual[name]) if name in actual else "not reported"
            capped = name == MAXMEMORY and bool(limit.actual) and is_lower(int(actual.get(name, 0)), int(value))
            mismatches.append(Difference(member, f"{name} on {member} is {found}, expected {value!r}", capped))
    return mismatches


def _user_differences(session: VerifySession, pool: ConnectionPool) -> list[Difference]:
    """Compare the users of every member with the desired ones, and with the current contents of their Secrets."""
    users, namespace = session.users, session.ref.namespace
    if not users:
        return []
    hashes = {user.name: read_user_secret(session.api, namespace, user) for user in users if user.secret}
    replies = pool.each(_endpoints(session), lambda connection: user_differences(connection, users, hashes))
    mismatches: list[Difference] = []
    for member in session.members:
        result = replies.get(member, ["the users are not reported"])
        problems = [result.problem] if isinstance(result, ValkeyctlError) else result
        mismatches += [Difference(member, f"{member}: {problem}") for problem in problems]
    return mismatches


def verify_modules(session: VerifySession, paths: Sequence[str]) -> None:
    """Check with `MODULE LIST` that every member has loaded the modules at `paths`. Read-only.

    Raises ConfigMismatchError if a module is missing or a member does not respond, or KubeError.
    """
    if not paths:
        return

    def loaded_paths(connection: Client) -> set[str]:
        reply = connection.execute([("MODULE", "LIST")])[0]
        if isinstance(reply, ValkeyctlError):
            raise reply
        modules = (dict(zip(entry[::2], entry[1::2], strict=True)) for entry in cast("list[list[Any]]", reply))
        return {module[b"path"].decode(errors="replace") for module in modules}

    endpoints = {member: endpoint for member, endpoint in session.discovery().items() if member in session.members}
    with ConnectionPool(session.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL) as pool:
        replies = pool.each(endpoints, loaded_paths)
    problems: list[str] = []
    for member in session.members:
        loaded = replies.get(member)
        if loaded is None or isinstance(loaded, ValkeyctlError):
            problems.append(f"{member}: {loaded.problem if loaded else 'its Pod is not running'}")
        else:
            problems += [f"{member} lacks {path}" for path in paths if path not in loaded]
    if problems:
        raise ConfigMismatchError(
            "cannot confirm that every server has loaded the `modules`",
            cause="; ".join(problems[:_MAX_LISTED]),
            where=session.ref.instance,
            remedy="Run `pulumi up` again. If a module is still missing, change `restart` to replace the Pods.",
        )


def _report_mismatches(session: VerifySession, found: list[Difference]) -> list[str]:
    states = {pod_state.member: pod_state for pod_state in read_pod_states(session.discovery, session.members)}
    deferred = [diff for diff in found if diff.member in states and states[diff.member].outdated]
    wrong = [diff for diff in found if diff not in deferred and not diff.is_capped]
    if not wrong:
        outdated = "the Pod is outdated, and gets the change when it is replaced"
        capped = "its agent lowers it while fragmentation uses up the memory limit"
        return [f"{diff}; {outdated if diff in deferred else capped}" for diff in found]
    shown = "; ".join(str(diff) for diff in wrong[:_MAX_LISTED])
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
    newest: dict[str, tuple[str, str]] = {}
    for event in events:
        pod = str((event.get("involvedObject") or {}).get("name") or "")
        at, text = str(event.get("lastTimestamp") or ""), str(event.get("message") or "")
        if pod in pods and at >= newest.get(pod, ("", ""))[0]:
            newest[pod] = (at, text)
    return [text for _, (_, text) in sorted(newest.items())][:3]
