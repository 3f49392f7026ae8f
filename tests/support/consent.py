"""Values of `allowDataLoss`, for tests that do not take them from a refusal."""

import itertools
import re

from valkeyctl.operations.inputs.consent import CODES_PATTERN, Code, Loss

_SERIALS = itertools.count(1000)


def new_code(
    loss: Loss = Loss.LOST_DATA,
    subject: str = "",
    *,
    owner: str = "acme/valkey/prod/sessions",
    namespace: str = "valkey",
    instance: str = "sessions",
) -> str:
    """Return a code that no update has used up yet."""
    return str(Code.of(loss, next(_SERIALS), (owner, namespace, instance, subject)))


def printed_code(output: object) -> str:
    """Return the value of the last `allowDataLoss` line that a refusal or a preview asks for."""
    values = [match[1] for match in re.finditer(f"`allowDataLoss: ({CODES_PATTERN})`(?! has been used)", str(output))]
    assert values, f"no line to add in: {output}"
    return values[-1]
