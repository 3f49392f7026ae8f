"""The messages with which `pulumi up` and `valkeyctl` delegate a switchover to the primary's agent (ADR 14).

The request is signed with the password of `_operator`, whose holder could send the same commands itself. It carries a
reading of the Pod's own clock, so a replayed or long-delayed request is refused without comparing two machines' clocks.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, Self

from valkeyctl.dataplane.auth.signing import Signer
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.clients import PlannedSwitchover
from valkeyctl.kube.records.serialization import decode, encode

PATH = "/switchover"
PROMOTION_PATH = "/promotion"


class SignedRequest:
    """The base of a dataclass that is sent with a signature. No two kinds of request have the same `PURPOSE`."""

    PURPOSE: ClassVar[bytes]

    def signed(self, password: bytes) -> str:
        """Return the body of the request: a line with the signature, and then the JSON document."""
        document = json.dumps(encode(self))
        signature = Signer(self.PURPOSE, [password]).sign(document.encode())
        return f"{signature}\n{document}"

    @classmethod
    def verified(cls, body: bytes, passwords: Sequence[bytes]) -> Self:
        """Parse the result of `signed`. Raises ValueError if it is invalid, or signed with none of `passwords`."""
        signature, _, document = body.partition(b"\n")
        if not Signer(cls.PURPOSE, passwords).is_valid(document, signature):
            raise ValueError("not signed with this instance's key")
        return decode(cls, json.loads(document))


@dataclass(frozen=True)
class Delegation(SignedRequest):
    """A request to run a planned switchover. `issued_at` is the Unix time in seconds in the primary's `INFO`."""

    PURPOSE = b"valkeyctl switchover 1"

    switchover: PlannedSwitchover
    issued_at: float


@dataclass(frozen=True)
class PromotionRequest(SignedRequest):
    """A request to plan and run a switchover from `primary` to `target`. `issued_at` is as in `Delegation`."""

    PURPOSE = b"valkeyctl promotion 1"

    primary: Member
    target: Member
    issued_at: float


@dataclass(frozen=True)
class DelegationResult:
    """The response after an attempt. `problem` is why the switchover failed, or ""."""

    problem: str = ""
