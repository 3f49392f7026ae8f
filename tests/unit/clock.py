"""A clock that only the test advances."""


class Clock:
    """A fake `time` module whose `sleep` advances the clock without blocking."""

    def __init__(self) -> None:
        self.now = 1000.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
