"""Requests that the API server rejects with `Retry-After`: with 429 under load, and with 503 while it stops.

The header asks for the same request again, even if it is a write. client-go repeats it after a 429 or any 5xx
(`rest/with_retry.go`).
"""

import random
from collections.abc import Callable, Mapping
from http import HTTPStatus

from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import ApiThrottledError

#: Seconds for which a throttled request is repeated. The API server raises `Retry-After` from 1 to at most 32 seconds.
THROTTLE_WAIT_S = 120.0
#: The range of a random factor on `Retry-After`. Without it, requests that were rejected together would collide again.
_JITTER = (1.0, 1.5)


def retry_after_s(status: int, headers: Mapping[str, str]) -> float | None:
    """Return the seconds to wait, at least one, or None if the response does not throttle.

    As in client-go, a date is not accepted. `headers` must accept a name in lower case.
    """
    value = headers.get("retry-after", "")
    is_temporary = status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.INTERNAL_SERVER_ERROR
    if not is_temporary or not value.isdecimal():
        return None
    return max(1.0, float(value))


def repeat_while_throttled[T](send: Callable[[], T], wait_s: float) -> T:
    """Return the result of `send`, which is repeated for up to `wait_s` seconds while it raises ApiThrottledError.

    Raises the last ApiThrottledError after that time, and any other error at once.
    """
    rejections: list[ApiThrottledError] = []
    poll = Poll("the API server to admit a request", wait_s, interval_s=0.0)
    for _ in poll:
        try:
            return send()
        except ApiThrottledError as error:
            rejections.append(error)
            poll.interval_s = error.retry_after_s * random.uniform(*_JITTER)  # noqa: S311 - jitter, not cryptography
    raise rejections[-1]
