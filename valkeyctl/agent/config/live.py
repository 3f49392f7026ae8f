"""Changes to the running server: `CONFIG SET` and certificate reload."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import TypeAlias

from valkeyctl.agent.client import ErrorReply, Link, fields_of
from valkeyctl.agent.config.files import read_together
from valkeyctl.dataplane.info import BUFFERS, differing, pairs_of

# ----------------------------------------------------------------------------------------------------------------------
# Settings of the running server: told all in one command, so that either all of them hold or none is changed.

MAXMEMORY = "maxmemory"
LEAST_REPLICAS = "min-replicas-to-write"
_IN_TOUCH = re.compile(r"state=online,offset=[1-9]\d*,lag=[01]\b")
"""What a primary tells of a replica that has just said how far it is: one that still loads its copy doesn't."""
_LINE = re.compile(r'(?P<name>[\w-]+) (?:"(?P<quoted>(?:[^"\\]|\\.)*)"|(?P<plain>.+))')


class Refused(Exception):  # noqa: N818  (what it is)
    """The server took none of the settings; the text is its own words."""


@dataclass(frozen=True)
class Wanted:
    """What a server is to have.

    `settings` are the declared ones. `text` is the file that says the same to the next start in this Pod. `postponed`
    are those that this Pod can't have, name → why; they have their former value in `settings` and in `text`.
    `forgotten` were taken out, and what the server's default is nobody knows: they stay until the next start.
    `awaited` is how many replicas have to be in touch before it is to need them; 0 where it waits for none.
    """

    settings: Mapping[str, str]
    text: str
    postponed: Mapping[str, str] = field(default_factory=dict[str, str])
    forgotten: tuple[str, ...] = ()
    awaited: int = 0


def read_directives(text: str) -> dict[str, str]:
    """Name → value of a file as `dataplane.info.directive` writes it. Of two lines the last one holds."""
    found: dict[str, str] = {}
    for line in text.splitlines():
        match = _LINE.fullmatch(line)
        if match:
            quoted = match["quoted"]
            found[match["name"]] = match["plain"] if quoted is None else re.sub(r"\\(.)", r"\1", quoted)
    return found


def newer_than(version: str, newer: Mapping[str, str]) -> set[str]:
    """The declared settings that a server of `version` ("8.1.8") can't have, by the file `kept.NEWER`. Pure.

    One of a line that isn't in it can't have what the next newer line can't. None where it tells no version.
    """
    lines = sorted((_line(line), names) for line, names in newer.items())
    return set(next((names for line, names in lines if version and line >= _line(version)), "").split())


def _line(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".")[:2])


def replicas_in_touch(facts: Mapping[str, str]) -> float:
    """How many replicas a server has that keep up, by its INFO. Without an end for a replica: it needs none. Pure."""
    if facts.get("role") == "slave":
        return math.inf
    return sum(name.startswith("slave") and _IN_TOUCH.search(text) is not None for name, text in facts.items())


def wanted(
    text: str,
    kept: str,
    defaults: Mapping[str, str],
    *,
    memory_limit: int | None = None,
    declared_limit: int = 0,
    too_new: Collection[str] = (),
    in_touch: float = math.inf,
) -> Wanted:
    """What the declared file `text` comes to in this Pod, whose server was last told `kept`. Pure.

    A setting that is declared no more goes back to its default. `memory_limit`, in bytes, is that of the
    server's container as this Pod was made, `declared_limit` that of a new one: where that is larger, what takes more
    memory waits for it. `too_new`: the settings that wait for a Pod with a newer server. `in_touch`: see
    `replicas_in_touch`. A primary that is to need more of them than before goes on as it is until they are there: it
    would refuse all writes, for as long as they take to come.
    """
    declared, before = read_directives(text), read_directives(kept)
    removed = {name: defaults[name] for name in before if name not in declared and name in defaults}
    forgotten = tuple(sorted(name for name in before if name not in declared and name not in defaults))
    settings = {**removed, **declared}
    postponed = {
        name: f"{value!r} takes a newer server; a new Pod will have it"
        for name, value in declared.items()
        if name in too_new
    }
    asked = settings.get(MAXMEMORY, "")
    if memory_limit is not None and asked.isdigit():
        for_larger = declared_limit > memory_limit
        more = for_larger and 0 < int(before.get(MAXMEMORY, "0")) < int(asked)
        if more or not 0 < int(asked) < memory_limit:
            postponed[MAXMEMORY] = f"{asked} is too much for this Pod, whose limit is {memory_limit}; a new one has it"
        if for_larger and BUFFERS in declared:
            postponed[BUFFERS] = "it goes by the memory of a new Pod, which will have it"
    least, awaited = declared.get(LEAST_REPLICAS, ""), 0
    if least.isdigit() and int(least) > max(in_touch, int(before.get(LEAST_REPLICAS, "0"))):
        awaited = int(least)
        postponed[LEAST_REPLICAS] = f"{least!r} waits until so many are in touch; until then no write would be taken"
    if postponed:
        settings = {name: value for name, value in settings.items() if name not in postponed}
        settings |= {name: before[name] for name in postponed if name in before}
        text = _as_before(text, kept, postponed)
    return Wanted(settings, text, postponed, forgotten, awaited)


def _as_before(text: str, kept: str, names: Collection[str]) -> str:
    """The file `text` with the lines that `kept` has for these settings: none where it has none."""
    lines = [line for line in text.splitlines() if line.partition(" ")[0] not in names]
    former = [line for line in kept.splitlines() if line.partition(" ")[0] in names]
    return "\n".join([*lines, *former, ""])


def version_of(link: Link) -> str:
    """The version that the server tells, "8.1.8". Raises MalformedReply, and as `Link.ask`."""
    return fields_of(link.ask(("INFO", "server"))[0]).get("valkey_version", "")


def found_in(link: Link, names: Mapping[str, str]) -> dict[str, str]:
    """What the server has of these settings. Raises Refused, and as `Link.ask`."""
    if not names:
        return {}
    reply = link.ask(("CONFIG", "GET", *names))[0]
    if isinstance(reply, ErrorReply):
        raise Refused(reply.text)
    return pairs_of(list(reply)) if isinstance(reply, list) else {}


def tell(link: Link, settings: Mapping[str, str]) -> dict[str, str]:
    """Makes the server have the settings; returns those that it didn't have. Idempotent.

    Raises Refused, with the server's words and nothing changed, also where it took a value and tells another one; and
    as `Link.ask`, after which nobody knows.
    """
    changed = differing(settings, found_in(link, settings))
    if not changed:
        return {}
    reply = link.ask(("CONFIG", "SET", *(word for pair in changed.items() for word in pair)))[0]
    if isinstance(reply, ErrorReply):
        raise Refused(reply.text)
    found = found_in(link, changed)
    for name, value in differing(changed, found).items():
        raise Refused(f"{name} was set to {value!r} and is {found.get(name)!r}")
    return changed


# ----------------------------------------------------------------------------------------------------------------------
# Certificates of the running server: loaded anew when their files have changed, without a restart.

_FILES = (
    "tls-cert-file",
    "tls-key-file",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-ca-cert-file",
    "tls-dh-params-file",
)

_Picture: TypeAlias = Mapping[str, tuple[str, str]]
"""Setting → path and digest of the file, all as they were at one moment; without those that can't be read from here."""


class Certificates:
    """The certificates of one server. `look` is cheap, and may be called every few seconds."""

    def __init__(self) -> None:
        self._loaded: _Picture | None = None
        self._refused: _Picture | None = None
        self._seen: _Picture | None = None

    def look(self, link: Link) -> bool:
        """Has the server load its files where they have changed and stand still; True when it did. Idempotent.

        Files that are being swapped, or differ from what they were at the look before, are left for the next look:
        whoever writes them may be between a certificate and its key. What the server has read before the first look
        nobody knows, so it loads them once then. Files that it refuses are tried again when they change again.
        Raises Refused with its words, and as `Link.ask`.
        """
        files = _files(link)
        now = self._picture(files)
        steady, self._seen = now == self._seen, now
        if not now or not steady or now in (self._loaded, self._refused):
            return False
        # The same names again: the server reads the files at each of them, and takes all or none.
        reply = link.ask(("CONFIG", "SET", *(word for name in now for word in (name, files[name]))))[0]
        self._seen = self._picture(files)
        if self._seen != now:  # they were swapped under its eyes
            return False
        if isinstance(reply, ErrorReply):
            self._refused = now
            raise Refused(reply.text)
        renewed = (self._loaded or self._refused) is not None
        self._loaded = now
        return renewed

    def _picture(self, files: Mapping[str, str]) -> _Picture | None:
        """None while they are being swapped: they change while they are read, or one isn't there that was before."""
        there = {name: path for name, path in files.items() if os.access(path, os.R_OK)}
        before = self._loaded or {}
        if any(name not in there and before[name][0] == files[name] for name in files.keys() & before.keys()):
            return None
        try:
            contents = read_together({Path(path) for path in there.values()})
        except OSError:
            return None
        return {name: (path, sha256(contents[Path(path)]).hexdigest()) for name, path in there.items()}


def _files(link: Link) -> dict[str, str]:
    """Setting → path of the certificate files that the server uses."""
    reply = link.ask(("CONFIG", "GET", *_FILES))[0]
    if isinstance(reply, ErrorReply):
        raise Refused(reply.text)
    return {name: path for name, path in pairs_of(list(reply)).items() if path} if isinstance(reply, list) else {}
