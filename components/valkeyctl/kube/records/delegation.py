"""The messages with which `pulumi up` delegates a switchover to the primary's agent (ADR 14).

The request is signed with the password of `_operator`, whose holder could send the same commands itself. It carries a
reading of the Pod's own clock, so a replayed or long-delayed request is refused without comparing two machines' clocks.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass

from valkeyctl.dataplane.auth.signing import Signer
from valkeyctl.dataplane.replication.clients import PlannedSwitchover
from valkeyctl.kube.records.serialization import decode, encode

PATH = "/switchover"
_PURPOSE = b"valkeyctl switchover 1"


@dataclass(frozen=True)
class Delegation:
    """A request to run a switchover. `issued_at` is the Unix time in seconds according to the primary's `INFO`."""

    switchover: PlannedSwitchover
    issued_at: float

    def signed(self, password: bytes) -> str:
        """Return the body of the request: a line with the signature, and then the JSON document."""
        document = json.dumps(encode(self))
        signature = Signer(_PURPOSE, [password]).sign(document.encode())
        return f"{signature}\n{document}"

    @staticmethod
    def verified(body: bytes, passwords: Sequence[bytes]) -> Delegation:
        """Parse the result of `signed`. Raises ValueError if it is invalid, or signed with none of `passwords`."""
        signature, _, document = body.partition(b"\n")
        if not Signer(_PURPOSE, passwords).is_valid(document, signature):
            raise ValueError("not signed with this instance's key")
        return decode(Delegation, json.loads(document))


@dataclass(frozen=True)
class DelegationResult:
    """The response after an attempt. `problem` is why the switchover failed, or ""."""

    problem: str = ""
