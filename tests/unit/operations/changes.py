"""The argument of the checks and steps of `Preflight`, for tests that call one of them directly."""

from dataclasses import replace
from unittest.mock import Mock

from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs, Props, parse_inputs


def change(olds: Props, news: Props, engine: Engine | None = None, *, planning: bool = False) -> Change:
    """Return the change between two sets of properties. `planning` makes it that of a `check`."""
    return replace(Change.of(olds, news, engine or Mock()), is_planning=planning)


def assignment(props: Props) -> AssignmentInputs:
    """Decode the inputs of an assignment, with defaults for the required ones."""
    sentinel = props.get("sentinel") and {"name": "n", "set": "s", "replicas": 3, "quorum": 2, **props["sentinel"]}
    architecture = "failover" if sentinel else "cluster"
    return parse_inputs({"replicas": 1, "layout": {}, "architecture": architecture, **props, "sentinel": sentinel})
