"""Tests of when the agent imports its Kubernetes components, which is slow and must not delay cluster formation."""

from valkeyctl.agent.main import LONG_HOLD_S, NEW_INSTANCE_DELAY_S, should_load_api_parts


def test_api_parts_are_loaded_for_a_long_hold_or_a_server_that_may_need_a_reconcile() -> None:
    for serving, held_s, has_state, uptime_s, expected in (
        (False, LONG_HOLD_S / 2, True, NEW_INSTANCE_DELAY_S + 1, False),
        (False, LONG_HOLD_S + 0.1, False, 1.0, True),
        (True, 0.0, False, NEW_INSTANCE_DELAY_S - 1, False),
        (True, 0.0, False, NEW_INSTANCE_DELAY_S + 1, True),
        (True, 0.0, True, 0.1, True),
    ):
        loads = should_load_api_parts(serving=serving, held_s=held_s, has_desired_state=has_state, uptime_s=uptime_s)
        assert loads is expected
