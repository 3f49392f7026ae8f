"""Ends an `up` right after one of its steps, as a kill does: nothing that handles errors gets a turn."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


class Killed(BaseException):
    """No error of the product's, nor one that anybody catches."""


@dataclass
class Killer:
    """Counts steps, and ends a run after so many of them. `steps`: those of the last run."""

    steps: list[str] = field(default_factory=list[str])
    _after: int | None = None

    def step(self, name: str) -> None:
        """One more was taken."""
        if self._after is None:
            return
        self.steps.append(name)
        if len(self.steps) >= self._after:
            raise Killed

    def counting(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """The same function, each call of which is a step."""

        def counted(*arguments: Any, **named: Any) -> Any:
            result = function(*arguments, **named)
            self.step(function.__name__)
            return result

        return counted

    def kills(self, run: Callable[[], object], *, after: int) -> bool:
        """Runs it; False where it came to its end with fewer steps."""
        self.steps, self._after = [], after
        try:
            run()
        except Killed:
            return True
        finally:
            self._after = None
        return False
