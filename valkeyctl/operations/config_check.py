"""Checks of `valkey.conf`: a dry run before the update, and verification on every server after it."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

from valkeyctl.dataplane.client import Dialer, Session
from valkeyctl.dataplane.client import Session as Talk
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S
from valkeyctl.dataplane.errors import ErrorReply, ValkeyctlError
from valkeyctl.dataplane.info import differing, directive, pairs_of
from valkeyctl.dataplane.model import Endpoint, Member, one_line
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.labels import (
    NAME_LABEL,
    NO_MESH_ANNOTATIONS,
    NO_MESH_LABELS,
    OWNER_ANNOTATION,
    REFUSED_REASON,
    instance_labels,
)
from valkeyctl.kube.pods import NO_ROOM, facts_of, last_words, pod_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import Place
from valkeyctl.operations.session import api_of

# ----------------------------------------------------------------------------------------------------------------------
# Whether a server starts with given settings: one is started for a moment, in a Pod of its own, and stopped again.
#
# A Job makes the Pod, so that Kubernetes clears up where whoever asked was killed.

#: So long the Pod is waited for: enough to pull the image, and no more than an `up` can do without.
DRY_RUN_TIMEOUT_S = 30.0
_POLL_S = 0.15
#: Kubernetes ends and removes what nobody waits for any more.
_LEFT_ALONE_S = 60
#: What a container exits with that was killed, or whose command isn't there: no word of the server.
_NO_WORD = 125
#: Only the server's own process counts: it ends by itself where it refuses its file, else once it is told to. Nobody
#: reaches it from outside.
_SCRIPT = """printf '%s' "$SETTINGS" >valkey.conf
(while kill -0 $$ && ! valkey-cli -s ./socket shutdown nosave; do sleep 0.1; done) >/dev/null 2>&1 &
exec valkey-server valkey.conf --port 0 --unixsocket ./socket
"""


@dataclass(frozen=True)
class DryRun:
    """What is tried: `image` with `text`, the server's file, for an instance of `owner`.

    `placement`: what the Pod says beside, so that it finds a node and its image where the instance's own do.
    """

    namespace: str
    instance: str
    owner: str
    image: str
    text: str
    placement: Mapping[str, Any] = field(default_factory=dict[str, Any])


@dataclass(frozen=True)
class Outcome:
    """`refusal`: the server's own words, "" where it started. `untried`: why it couldn't be asked, "" where it was."""

    refusal: str = ""
    untried: str = ""


def start_once(api: Api, trial: DryRun, tell: Callable[[str], None]) -> Outcome:
    """Starts a server of the image with the file, alone and without data, and stops it again.

    Leaves nothing behind. Never raises for what the API server refuses: that is `untried`. `tell` is called again and
    again while the Pod is waited for, and may raise to end that.
    """
    name = f"{trial.instance}-trial-{secrets.token_hex(3)}"
    jobs = path_of("batch/v1", "jobs", trial.namespace)
    try:
        api.create(jobs, _job(name, trial))
    except KubeError as error:
        return Outcome(untried=error.what)
    try:
        return _wait(api, trial, name, tell)
    except KubeError as error:
        return Outcome(untried=error.what)
    finally:
        with suppress(KubeError):  # it goes by itself a minute later
            api.delete(f"{jobs}/{name}")


def _wait(api: Api, trial: DryRun, name: str, tell: Callable[[str], None]) -> Outcome:
    pods, query = path_of("v1", "pods", trial.namespace), {"labelSelector": f"batch.kubernetes.io/job-name={name}"}
    deadline, seen = time.monotonic() + DRY_RUN_TIMEOUT_S, "no Pod was made for it"
    while time.monotonic() < deadline:
        tell(f"trying the settings on a server of {trial.image}")
        for pod in api.items(pods, query):
            outcome = judge(pod)
            if outcome is not None:
                return outcome
            seen = "its Pod didn't start"
        time.sleep(_POLL_S)
    return Outcome(untried=f"{seen} within {DRY_RUN_TIMEOUT_S:.0f} s")


def judge(pod: Object) -> Outcome | None:
    """What the Pod of a trial tells; None as long as waiting may help. Pure."""
    for container in (pod.get("status") or {}).get("containerStatuses") or []:
        ended = (container.get("state") or {}).get("terminated")
        if container.get("name") == "trial" and ended:
            code, words = int(ended.get("exitCode") or 0), last_words(str(ended.get("message") or ""))
            if 0 < code < _NO_WORD:
                return Outcome(refusal=words or f"it exited with {code}")
            return Outcome(untried=f"no server ran: {words or ended.get('reason')}" if code else "")
    facts = facts_of(Member(0, 0), pod, None)
    if facts.stuck or facts.reason in NO_ROOM:
        return Outcome(untried=one_line(f"{facts.reason}: {facts.message}"))
    return None


def _job(name: str, trial: DryRun) -> Object:
    # Not the servers' name: no Service, no disruption budget and no network policy of the instance is to find it.
    labels = {**instance_labels(trial.instance, "trial"), NAME_LABEL: "valkey-trial"}
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "labels": labels, "annotations": {OWNER_ANNOTATION: trial.owner}},
        "spec": {
            "backoffLimit": 0,
            "activeDeadlineSeconds": _LEFT_ALONE_S,
            "ttlSecondsAfterFinished": _LEFT_ALONE_S,
            "template": {
                "metadata": {"labels": labels | NO_MESH_LABELS, "annotations": NO_MESH_ANNOTATIONS},
                "spec": _pod(trial),
            },
        },
    }


def _pod(trial: DryRun) -> Object:
    """As the `restricted` Pod Security Standard wants it, and with the limits that a quota may ask for."""
    amounts = {"cpu": "250m", "memory": "128Mi"}
    return {
        **trial.placement,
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
        "containers": [
            {
                "name": "trial",
                "image": trial.image,
                "command": ["sh", "-c", _literal(_SCRIPT)],
                "workingDir": "/trial",
                "env": [{"name": "SETTINGS", "value": _literal(trial.text)}],
                "resources": {"requests": amounts, "limits": amounts},
                "securityContext": {
                    "allowPrivilegeEscalation": False,
                    "readOnlyRootFilesystem": True,
                    "capabilities": {"drop": ["ALL"]},
                },
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "volumeMounts": [{"name": "trial", "mountPath": "/trial"}],
            }
        ],
        "volumes": [{"name": "trial", "emptyDir": {"sizeLimit": "64Mi"}}],
    }


def _literal(text: str) -> str:
    """Kubernetes reads `$$` as `$`, in commands and in variables."""
    return text.replace("$", "$$")


# ----------------------------------------------------------------------------------------------------------------------
# Settings are tried on a server before they are written anywhere, so that a bad one is in no file.
#
# What the table of the server's settings knows was checked long before; this is for what only a server can judge: a
# locale, a number of clients that the machine allows, one setting beside another, a name that an image of unknown
# version may not have. What a running server takes is tried on one that runs; what takes a start, and what none that
# runs can judge, on one that is started for it.

DRY_RUN_REPLY_TIMEOUT_S = 2.0
MOST_ASKED = 4
"""So many members are asked for one that can play; nobody is waited for."""
_LASTING = ("maxmemory", "appendonly", "save", "cluster-node-timeout", "min-replicas-to-write")
"""What leaves traces even where it is set back at once: evicted keys, a file begun, a failed peer, refused writes."""


class SettingRefused(ValkeyctlError):  # noqa: N818 - reads as what happened
    """A server refuses a declared setting. Nothing was written."""


@dataclass(frozen=True)
class Declared:
    """What is to be tried. `live`: what running servers are going to be told.

    `version`: the release that is declared, "9.1.2"; a server of another line is no judge. `image` and `at_start`, what
    takes a start, are for a server that is started; `image` is "" where there is nothing to try on one. `cluster`:
    whether it runs in cluster mode. `placement`: where the Pod of a server that is started runs, as for `DryRun`.
    """

    live: Mapping[str, str]
    version: str
    port: int
    credentials: Mapping[str, str | None] | None
    image: str = ""
    at_start: Mapping[str, str] = field(default_factory=dict[str, str])
    cluster: bool = True
    placement: Mapping[str, Any] = field(default_factory=dict[str, Any])


def rehearse(place: Place, declared: Declared, *, live: bool, at_start: bool, engine: Engine) -> None:
    """Returns where servers take the declared settings, and where none can be asked; the latter is told.

    `live`: what running servers are told has changed; `at_start`: what a start takes has, or the image. Errors:
    SettingRefused, in the server's own words.
    """
    judged = live and _on_a_running_one(place, declared)
    if declared.image and (at_start or (live and not judged)):
        _on_one_that_starts(place, declared, engine)


def _on_a_running_one(place: Place, declared: Declared) -> bool:
    """Whether one was there to play. What was changed is set back at once; where that fails, its agent does it within
    seconds.
    """
    api = api_of(place)
    player: Endpoint | None = None
    refusal: ErrorReply | None = None
    with suppress(ValkeyctlError):  # who can't be reached is told where that matters
        credentials = read_credentials(api, place.namespace, declared.credentials, instance=place.instance)
        endpoints = Directory(api, place.namespace, place.instance, declared.port)()
        dialer = dialer_for(place.transport, api, place.namespace, credentials)
        player = _player(dialer, list(endpoints.values()), declared.version)
        if player is not None:
            refusal = _try_on(player, dialer, declared.live)
    if refusal is not None:
        raise _refused("a running server refuses", refusal.what, refusal.where)
    return player is not None


def _on_one_that_starts(place: Place, declared: Declared, engine: Engine) -> None:
    told = {"cluster-enabled": "yes" if declared.cluster else "no", **declared.at_start, **declared.live}
    text = "".join(f"{directive(name, value)}\n" for name, value in told.items())

    trial = DryRun(place.namespace, place.instance, place.owner, declared.image, text, declared.placement)
    outcome = start_once(api_of(place), trial, engine.waiting)
    if outcome.refusal:
        raise _refused(f"a server of {declared.image} doesn't start with", outcome.refusal)
    if outcome.untried:
        engine.info(f"the settings could not be tried before they are written: {outcome.untried}")


def _refused(who: str, what: str, where: str = "") -> SettingRefused:
    return SettingRefused(
        f"{who} the declared settings, and nothing was written: {what}",
        where=where,
        remedy="Correct the setting in the stack config.",
    )


def _try_on(player: Endpoint, dialer: Dialer, settings: Mapping[str, str]) -> ErrorReply | None:
    """What the server says against the settings; None where it takes them.

    Errors: those of the data plane, where the talk breaks off.
    """
    session = Session(player, dialer, DRY_RUN_REPLY_TIMEOUT_S)
    try:
        found = _found(session, settings)
        # One that it doesn't have belongs to another version; that it is unknown shows elsewhere.
        asked = {name: value for name, value in settings.items() if name in found and name not in _LASTING}
        changed = differing(asked, found)
        if not changed:
            return None
        reply = session.ask([("CONFIG", "SET", *_words(changed))])[0]
        if isinstance(reply, ErrorReply):
            return reply
        session.ask([("CONFIG", "SET", *_words({name: found[name] for name in changed}))])
        return None
    finally:
        session.close()


def _player(dialer: Dialer, endpoints: list[Endpoint], version: str) -> Endpoint | None:
    """A member of the declared line that answers: a replica, since nobody writes to it, else a primary."""
    primary: Endpoint | None = None
    for endpoint in sorted(endpoints, key=lambda one: (-one.member.ordinal, one.member.shard))[:MOST_ASKED]:
        try:
            session = Session(endpoint, dialer, DRY_RUN_REPLY_TIMEOUT_S)
            try:
                told = session.ask([("INFO", "server", "replication")])[0]
            finally:
                session.close()
        except ValkeyctlError:
            continue
        info = told.decode(errors="replace") if isinstance(told, bytes) else ""
        if _same_line(info, version):
            if "role:slave" in info:
                return endpoint
            primary = primary or endpoint
    return primary


def _same_line(info: str, version: str) -> bool:
    line = ".".join(version.split(".")[:2])
    return bool(line) and f"valkey_version:{line}." in info


def _found(session: Session, settings: Mapping[str, str]) -> dict[str, str]:
    reply = session.ask([("CONFIG", "GET", *settings)])[0]
    return pairs_of(reply) if isinstance(reply, list) else {}


def _words(settings: Mapping[str, str]) -> Iterator[str]:
    return (word for pair in settings.items() for word in pair)


# ----------------------------------------------------------------------------------------------------------------------
# The last thing that an `up` does: every member is asked whether it has the declared settings.
#
# The Pods' agents apply them, within a second or two of the change. A member whose Pod still runs a former template is
# only warned of: its agent may be older, and its memory smaller, than what the settings are meant for.

VERIFY_TIMEOUT_S = 20.0
"""How long the agents have for it."""
_LOOK_S = 0.25
_SHOWN = 6
_CORRECT = "Correct the setting in the stack config and run it again; what a server refused is not in effect there."
_SEE_AGENTS = "See what the agents tell: kubectl logs of these Pods, container agent."


class SettingsDiffer(ValkeyctlError):  # noqa: N818 - reads as what happened
    """Members don't have the settings that are declared: says which, what they have, and the servers' own words."""


class VerifySession(Protocol):
    """What is checked, of any architecture: what is declared of it, and the ways to its servers."""

    @property
    def live_settings(self) -> Mapping[str, str]:
        """What every running server is to have, as it tells it."""
        ...

    @property
    def members(self) -> Sequence[Member]:
        """The declared members."""
        ...

    @property
    def api(self) -> Api:
        """Asked for Pods and Events."""
        ...

    @property
    def place(self) -> Place:
        """Where it is."""
        ...

    @property
    def dialer(self) -> Dialer:
        """Connects to the servers."""
        ...

    @property
    def directory(self) -> Directory:
        """Where they are."""
        ...


@dataclass(frozen=True)
class Difference:
    """One setting of one member. `found` is None where the server doesn't tell it, or doesn't answer."""

    member: Member
    name: str
    declared: str
    found: str | None

    def __str__(self) -> str:
        has = "nothing" if self.found is None else repr(self.found)
        return f"{self.member} has {has} for {self.name} where {self.declared!r} is declared"


def await_settings(
    session: VerifySession, *, deadline: float, tell: Callable[[str], None], may_go_on: Callable[[], None]
) -> list[str]:
    """Returns once every member has the declared live settings; warnings for a person, one a member that may wait.

    Reads only. Waits for the agents for `VERIFY_TIMEOUT_S` at most, and no longer than to `deadline` (monotonic).
    Errors: SettingsDiffer, those of the API, what `may_go_on` raises.
    """
    declared = session.live_settings
    if not declared:
        return []
    until = min(time.monotonic() + VERIFY_TIMEOUT_S, deadline)
    with ConnectionPool(session.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL) as links:
        while True:
            may_go_on()
            found = differences(session, links, declared)
            if not found:
                return []
            if time.monotonic() >= until:
                return _judge(session, found)
            tell(f"waiting for settings: {found[0]}{f' and {len(found) - 1} more' if len(found) > 1 else ''}")
            time.sleep(_LOOK_S)


def differences(session: VerifySession, links: ConnectionPool, declared: Mapping[str, str]) -> list[Difference]:
    """What the members have otherwise than declared, by member and name."""
    endpoints = session.directory()
    wanted = {member: endpoints[member] for member in session.members if member in endpoints}

    def ask(talk: Talk) -> Mapping[str, str]:
        reply = talk.ask([("CONFIG", "GET", *declared)])[0]
        if isinstance(reply, ValkeyctlError):
            raise reply
        return pairs_of(reply) if isinstance(reply, list) else {}

    answers = links.each(wanted, ask)
    found: list[Difference] = []
    for member in session.members:
        answer = answers.get(member, {})
        has = {} if isinstance(answer, ValkeyctlError) else answer
        found += [Difference(member, name, value, has.get(name)) for name, value in differing(declared, has).items()]
    return found


def _judge(session: VerifySession, found: list[Difference]) -> list[str]:
    facts = {fact.member: fact for fact in pod_facts(session.directory, session.members)}
    waiting = [one for one in found if one.member in facts and facts[one.member].outdated]
    wrong = [one for one in found if one not in waiting]
    if not wrong:
        return [f"{one}; its Pod runs the former template, and will have it when it is replaced" for one in waiting]
    shown = "; ".join(str(one) for one in wrong[:_SHOWN])
    more = f"; and {len(wrong) - _SHOWN} more" if len(wrong) > _SHOWN else ""
    pods = {facts[one.member].pod for one in wrong if one.member in facts}
    words = _refusals(session.api, session.place.namespace, pods)
    raise SettingsDiffer(
        f"settings are not in effect {VERIFY_TIMEOUT_S:.0f} s after they were declared: {shown}{more}"
        + (f". The agents tell: {'; '.join(words)}" if words else ""),
        where=session.place.instance,
        remedy=_CORRECT if words else _SEE_AGENTS,
    )


def _refusals(api: Api, namespace: str, pods: set[str]) -> list[str]:
    """What the agents of these Pods told last of settings that their servers refuse; nothing where that isn't told."""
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
