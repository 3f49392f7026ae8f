"""The codes of `allowDataLoss` that earlier updates have used up, as an assignment's `check` finds them. Read-only."""

from typing import Any

from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.inputs.consent import last_serial, parse_codes
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import USED_CONSENT, Props


def with_used_consent(olds: Props, news: Props, status: InstanceStatus | None, engine: Engine) -> dict[str, Any]:
    """Add the highest serial number that is used up to the inputs, and warn of codes that it covers.

    Pulumi stores the inputs only after a successful update. So the previous ones keep the number if the status is lost.
    """
    used = max(
        int(olds.get(USED_CONSENT) or 0),
        last_serial(olds.get("consent") or ""),
        status.consent.used if status else 0,
    )
    if stale := [str(code) for code in parse_codes(news.get("consent") or "") if code.serial <= used]:
        engine.warn(f"`allowDataLoss: {','.join(stale)}` has been used, and approves nothing. You can remove it.")
    return {**news, USED_CONSENT: used} if used else dict(news)
