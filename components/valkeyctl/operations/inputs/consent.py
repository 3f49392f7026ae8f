"""The values of `allowDataLoss`, each of which approves one loss of one instance in one update (ADR 8). Pure.

A refusal prints a code such as `evict-keys-1-3fa9c2d1`: the kind of loss, a serial number, and a digest that ties both
to the instance and to the subject of the change. A successful update uses up the serial numbers of its codes. So a code
that stays in the spec or returns in a revert approves nothing, whereas a killed update resumes with the same one.

A code is no secret. It guards against accidents, not against someone who may edit the spec.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from hashlib import sha256

_CODE = re.compile(r"([a-z]+(?:-[a-z]+)*)-([1-9][0-9]{0,8})-([0-9a-f]{8})")
#: A valid value of `allowDataLoss`.
CODES_PATTERN = f"{_CODE.pattern}(?:, *{_CODE.pattern})*"


class Loss(StrEnum):
    """What a code approves. The values are part of the codes."""

    LOST_DATA = "lose-data"
    """Continue without data that is gone or unreachable, or replace a Pod that has the only copy."""
    REMOVED_VOLUMES = "remove-volumes"
    UNCHECKED_DATABASES = "drop-databases"
    EVICTION = "evict-keys"
    EXPIRED_BACKUPS = "expire-backups"
    IGNORED_BACKUPS = "start-over"
    """Recreate a lost instance without its latest data."""
    RESTORE = "restore"
    PARTIAL_RESTORE = "serve-partial-copy"
    REPLACED_BY_SOURCE = "replace-with-source"
    FORCED_CUTOVER = "force-cutover"
    FORCED_PROMOTION = "force-promotion"


@dataclass(frozen=True)
class Code:
    """One code of `allowDataLoss`. `loss` is a string, because a code may come from another release."""

    loss: str
    serial: int
    digest: str

    @classmethod
    def of(cls, loss: Loss, serial: int, scope: Sequence[str]) -> Code:
        """Return the code that approves `loss`. `scope` identifies the instance and the subject of the change."""
        return cls(loss, serial, sha256(json.dumps([loss, serial, *scope]).encode()).hexdigest()[:8])

    def __str__(self) -> str:
        return f"{self.loss}-{self.serial}-{self.digest}"


@dataclass(frozen=True)
class Consent:
    """Whether the spec approves a loss, and the `line` with which it would, quoted for a message."""

    is_given: bool
    line: str

    @property
    def missing_line(self) -> str:
        """`line`, or "" if the spec has it."""
        return "" if self.is_given else self.line


def parse_codes(value: str) -> list[Code]:
    """Return the codes in a value of `allowDataLoss`."""
    return [Code(loss, int(serial), digest) for loss, serial, digest in _CODE.findall(value)]


def last_serial(value: str) -> int:
    """Return the highest serial number in a value of `allowDataLoss`, or 0 if it has no code."""
    return max((code.serial for code in parse_codes(value)), default=0)


def find_consent(loss: Loss, scope: Sequence[str], value: str, used_serial: int) -> Consent:
    """Check a value of `allowDataLoss` for a code that approves `loss`, and is newer than `used_serial`.

    The line keeps the unused codes of other losses, because one update can need several.
    """
    unused = [code for code in parse_codes(value) if code.serial > used_serial]
    approving = [code for code in unused if code == Code.of(loss, code.serial, scope)]
    others = [code for code in unused if code.loss != loss]
    codes = [*others, *(approving or [Code.of(loss, used_serial + 1, scope)])]
    return Consent(bool(approving), f"`allowDataLoss: {','.join(map(str, codes))}`")
