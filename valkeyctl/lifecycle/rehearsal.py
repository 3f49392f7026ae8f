"""Settings are tried on a server before they are written anywhere, so that a bad one is in no file.

What the table of the server's settings knows was checked long before; this is for what only a server can judge: a
locale, a number of clients that the machine allows, one setting beside another, a name that an image of unknown version
may not have. What a running server takes is tried on one that runs; what takes a start, and what none that runs can
judge, on one that is started for it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from valkeyctl.dataplane import Endpoint
from valkeyctl.dataplane.dial import Dialer
from valkeyctl.dataplane.errors import ErrorReply, ValkeyctlError
from valkeyctl.dataplane.session import Session
from valkeyctl.dataplane.settings import differing, directive, pairs_of
from valkeyctl.kube.directory import Directory
from valkeyctl.kube.forward import dialer_for
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.trial import Trial, start_once
from valkeyctl.lifecycle.props import Place
from valkeyctl.lifecycle.pulumi_compat import Engine
from valkeyctl.lifecycle.session import api_of

TIMEOUT_S = 2.0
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
    whether it runs in cluster mode. `placement`: where the Pod of a server that is started runs, as for `Trial`.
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

    trial = Trial(place.namespace, place.instance, place.owner, declared.image, text, declared.placement)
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
    session = Session(player, dialer, TIMEOUT_S)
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
            session = Session(endpoint, dialer, TIMEOUT_S)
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
