"""Tests of when the agent imports its Kubernetes components, which is slow and must not delay cluster formation."""

import pytest

from valkeyctl.agent.main import LONG_HOLD_S, NEW_INSTANCE_DELAY_S, should_load_api_parts


@pytest.mark.parametrize("has_state", [False, True])
def test_not_loaded_before_server_serves(has_state: bool) -> None:  # noqa: FBT001 - a parameter of the test
    assert not should_load_api_parts(
        serving=False, held_s=0.0, has_desired_state=has_state, uptime_s=NEW_INSTANCE_DELAY_S + 1
    )


def test_loaded_when_start_is_held_for_long() -> None:
    assert not should_load_api_parts(serving=False, held_s=LONG_HOLD_S / 2, has_desired_state=True, uptime_s=1.0)
    assert should_load_api_parts(serving=False, held_s=LONG_HOLD_S + 0.1, has_desired_state=False, uptime_s=1.0)


def test_loading_is_delayed_for_new_instance() -> None:
    assert not should_load_api_parts(
        serving=True, held_s=0.0, has_desired_state=False, uptime_s=NEW_INSTANCE_DELAY_S - 1
    )
    assert should_load_api_parts(serving=True, held_s=0.0, has_desired_state=False, uptime_s=NEW_INSTANCE_DELAY_S + 1)


def test_loaded_immediately_after_restart_of_existing_instance() -> None:
    assert should_load_api_parts(serving=True, held_s=0.0, has_desired_state=True, uptime_s=0.1)
