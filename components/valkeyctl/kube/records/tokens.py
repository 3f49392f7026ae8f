"""The record of the tokens that a spec has had, so that a revert to an earlier one repeats nothing. Pure.

It is a string of short digests, because it never forgets one. An annotation has room for about 15,000.
"""

from hashlib import sha256


def is_used(record: str, token: str) -> bool:
    """Return whether `record` has the token."""
    return _digest(token) in record.split()


def with_used(record: str, *tokens: str) -> str:
    """Return `record` with these tokens, except empty ones. Idempotent."""
    return " ".join(dict.fromkeys([*record.split(), *(_digest(token) for token in tokens if token)]))


def _digest(token: str) -> str:
    return sha256(token.encode()).hexdigest()[:16]
