"""The argument of the checks and steps of `Preflight`, for tests that call one of them directly."""

from unittest.mock import Mock

from valkeyctl.operations.change import Change
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.props import Props


def change(olds: Props, news: Props, engine: Engine | None = None, *, planning: bool = False) -> Change:
    """Return the change between two sets of properties. `planning` makes it that of a `check`."""
    result = Change.of(olds, news, engine or Mock())
    result.is_planning = planning
    return result
