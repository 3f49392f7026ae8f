"""Tests of the diagnosis of servers with damaged data, an endless script, or no free connection."""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.kube.pod_builders import pod
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.view import Unreachable, UnreachableReason
from valkeyctl.kube.labels import MAX_FAILED_STARTS
from valkeyctl.kube.pods.diagnosis import suggest_fixes
from valkeyctl.kube.pods.state import DATA_DAMAGED, START_HELD, PodState, pod_state_of
from valkeyctl.operations.steps.pods.watch import OVERLOAD_TIMEOUT_S, check_overloaded
from valkeyctl.operations.steps.rollout.replacer import _crashes_on_old_config

MEMBER = Member(0, 0)
PREFIX = "1:M 26 Dec 2026 14:37:37.614"
BAD_AOF = (
    f"{PREFIX} # Bad file format reading the append only file appendonly.aof.1.incr.aof: make a backup of your AOF "
    "file, then use ./valkey-check-aof --fix <filename.manifest>\n"
)
BAD_RDB = (
    f"{PREFIX} # Internal error in RDB reading offset 0, function at rdb.c:3611 -> RDB CRC error\n"
    f"{PREFIX} * Cleaning slot migration log in anticipation of a load operation.\n"
)
BACKING_OFF: dict[str, Any] = {"state": {"waiting": {"reason": "CrashLoopBackOff"}}}
HELD: dict[str, Any] = {"state": {"running": {}}, "started": False}


def state_of(container: dict[str, Any], restarts: int = MAX_FAILED_STARTS, **last_exit: object) -> PodState:
    last = {"terminated": {"exitCode": 1, **last_exit}}
    status = {"name": "server", "restartCount": restarts, "lastState": last, **container}
    return pod_state_of(MEMBER, pod(0, containerStatuses=[status]), None)


@pytest.mark.parametrize("container", [BACKING_OFF, HELD], ids=["backing off", "held"])
@pytest.mark.parametrize(("log", "ending"), [(BAD_AOF, "1.incr.aof"), (BAD_RDB, "RDB CRC error")], ids=["AOF", "RDB"])
def test_damaged_data_is_reported_with_the_repair_command(container: dict[str, Any], log: str, ending: str) -> None:
    state = state_of(container, message=log)
    assert (state.reason, state.stuck, state.started) == (DATA_DAMAGED, True, False)
    assert state.message.endswith(ending)
    (fix,) = suggest_fixes([state])
    assert "kubectl -n valkey exec sessions-s0-0 -c server -- sh /etc/valkey/repair.sh truncate" in fix


def test_held_start_after_oom_kills_lets_a_rollout_replace_the_pod() -> None:
    state = state_of(HELD, exitCode=137, reason="OOMKilled")
    assert (state.reason, state.server_running) == (START_HELD, False)
    assert "raise the memory limit" in suggest_fixes([state])[0]


@pytest.mark.parametrize(("container", "restarts"), [({**HELD, "started": True}, MAX_FAILED_STARTS), (HELD, 1)])
def test_server_that_has_recovered_or_is_being_retried_has_no_problem(container: dict[str, Any], restarts: int) -> None:
    state = state_of(container, restarts, message=BAD_AOF)
    assert (state.reason, state.server_running) == ("", True)


def unreachable(reason: UnreachableReason, for_s: float, member: Member = MEMBER) -> Unreachable:
    return Unreachable(Endpoint(member, "cache-s0-0", "host", "10.0.0.1"), reason, "detail", for_s=for_s)


@pytest.mark.parametrize(
    ("reason", "fix"),
    [(UnreachableReason.BUSY, "cli.sh script kill"), (UnreachableReason.TOO_MANY_CLIENTS, "`config.maxclients`")],
)
def test_update_fails_with_a_fix_once_the_agent_has_had_time(reason: UnreachableReason, fix: str) -> None:
    check_overloaded("valkey", [unreachable(reason, 1.0), unreachable(UnreachableReason.TIMEOUT, OVERLOAD_TIMEOUT_S)])
    with pytest.raises(BlockedError, match="cache-s0-0") as raised:
        check_overloaded("valkey", [unreachable(reason, OVERLOAD_TIMEOUT_S)])
    assert fix in raised.value.remedy
    assert "allowDataLoss" not in str(raised.value)


@pytest.mark.parametrize(("container", "log"), [(BACKING_OFF, BAD_AOF), (HELD, BAD_AOF), (HELD, "")])
def test_server_that_cannot_load_is_replaced_after_a_config_change(container: dict[str, Any], log: str) -> None:
    """The fix may be a live setting, such as `aof-load-truncated`, which only a new Pod starts with."""
    state = replace(state_of(container, message=log), created_at="2026-01-02T00:00:00Z")
    assert _crashes_on_old_config(state, "2026-01-03T00:00:00Z")
    assert not _crashes_on_old_config(state, "2026-01-01T00:00:00Z")
