"""The exception with which a test ends an update midway."""

from __future__ import annotations


class KilledError(BaseException):
    """The simulated death of `pulumi up`, which no handler of the update catches."""
