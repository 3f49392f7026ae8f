"""When an agent imports what is heavy: not while servers start and `up` forms them, and never too late to heal."""

import pytest

from valkeyctl.agent.main import LONG_HOLD_S, NEW_INSTANCE_DELAY_S, should_load_api_parts


@pytest.mark.parametrize("declared", [False, True])
def test_not_before_the_server_serves(declared: bool) -> None:  # noqa: FBT001 - a parameter of the test
    assert not should_load_api_parts(
        serving=False, held_s=0.0, has_desired_state=declared, uptime_s=NEW_INSTANCE_DELAY_S + 1
    )


def test_a_start_that_is_held_needs_the_api_server() -> None:
    assert not should_load_api_parts(serving=False, held_s=LONG_HOLD_S / 2, has_desired_state=True, uptime_s=1.0)
    assert should_load_api_parts(serving=False, held_s=LONG_HOLD_S + 0.1, has_desired_state=False, uptime_s=1.0)


def test_an_instance_that_is_being_made_is_left_to_up() -> None:
    assert not should_load_api_parts(
        serving=True, held_s=0.0, has_desired_state=False, uptime_s=NEW_INSTANCE_DELAY_S - 1
    )
    assert should_load_api_parts(serving=True, held_s=0.0, has_desired_state=False, uptime_s=NEW_INSTANCE_DELAY_S + 1)


def test_one_that_came_back_is_healed_at_once() -> None:
    assert should_load_api_parts(serving=True, held_s=0.0, has_desired_state=True, uptime_s=0.1)
