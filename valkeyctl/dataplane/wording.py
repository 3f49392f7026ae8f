"""How messages name a server, count, and are kept short. Imports nothing heavy: agents need it early (ADR 51)."""

from __future__ import annotations

from valkeyctl.dataplane.model import Endpoint

_LONGEST = 240


def where(endpoint: Endpoint) -> str:
    """How messages name a server: its Pod and its address."""
    return f"{endpoint.pod} ({endpoint.address}:{endpoint.port})"


def so_many(count: int, thing: str) -> str:
    """`1 step`, `2 steps`. Pure."""
    return f"{count} {thing}{'' if count == 1 else 's'}"


def one_line(text: str, longest: int = _LONGEST) -> str:
    """The text in one line, and of a long one as many whole words as fit. Pure."""
    line = " ".join(text.split())
    if len(line) <= longest:
        return line
    # What has no spaces can only be cut anywhere.
    words = line[: longest + 1].rpartition(" ")[0] or line[:longest]
    return f"{words.rstrip(',;: ')} …"
