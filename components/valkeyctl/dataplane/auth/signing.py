"""Signatures of the messages to and between agents, with keys that are derived from a password."""

import hashlib
import hmac
from collections.abc import Sequence
from dataclasses import dataclass, field

_MAX_SIGNATURES = 8
"""The maximum number of signatures that are checked per message."""


@dataclass(frozen=True)
class Signer:
    """The keys for one kind of message.

    Attributes:
        scope: The purpose of the keys. A signature is invalid in any other scope.
        passwords: All known passwords. During a rotation, the sender and the receiver may share only one.
    """

    scope: bytes
    passwords: Sequence[bytes] = field(repr=False)

    def sign(self, message: bytes) -> str:
        """Return one HMAC per password, separated by spaces, or "" without a password."""
        keys = (hmac.digest(password, self.scope, hashlib.sha256) for password in self.passwords)
        return " ".join(hmac.new(key, message, hashlib.sha256).hexdigest() for key in keys)

    def is_valid(self, message: bytes, signatures: bytes) -> bool:
        """Return whether any of the `signatures`, as `sign` formats them, was made with one of the passwords."""
        expected = self.sign(message).encode().split()
        received = signatures.split(maxsplit=_MAX_SIGNATURES)[:_MAX_SIGNATURES]
        return any(hmac.compare_digest(given, valid) for given in received for valid in expected)
