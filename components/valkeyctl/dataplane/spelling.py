"""Suggestions for a misspelled name."""

import re
from collections.abc import Iterable
from difflib import get_close_matches


def did_you_mean(word: str, words: Iterable[str]) -> str:
    """Return the suffix ", did you mean …?" with the closest match for `word`, or "" if none is close."""
    by_normalized = {_normalize(candidate): candidate for candidate in words}
    close = get_close_matches(_normalize(word), by_normalized, n=1, cutoff=0.6)
    return f", did you mean {by_normalized[close[0]]}?" if close else ""


def _normalize(word: str) -> str:
    return re.sub(r"[-_\s]", "", word).lower()
