"""Which changes of the spec conflict with an override."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from tests.support.overrides import override, put_overrides, setting
from tests.unit.kube.pod_builders import pod, store, with_memory_limit
from tests.unit.operations.changes import change
from tests.unit.providers.instance import props
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.records.desired_state import ensure_desired_state
from valkeyctl.kube.records.overrides import OverrideKind, read_overrides
from valkeyctl.operations.check.overrides import find_conflict, refuse_conflicts, warn_of_overrides
from valkeyctl.operations.inputs.change import parse_preflight
from valkeyctl.operations.inputs.props import parse_inputs
from valkeyctl.operations.steps.overrides import keep_late_settings
from valkeyctl.providers.preflight import PreflightProvider

SPEC = {"settings": {"maxmemory": "100"}, "version": "9.1.5", "shards": 3, "size": {"limits": {"memory": "256Mi"}}}
LARGER = {"size": {"limits": {"memory": "1Gi"}}}
RAISED, LOWERED = setting("maxmemory", 150, 100), setting("maxmemory", 50, 100)


@pytest.mark.parametrize(
    ("overridden", "changes", "conflict"),
    [
        (RAISED, {}, ""),
        (RAISED, {"settings": {"maxmemory": "100", "hz": "20"}, "shards": 4}, ""),
        (RAISED, {"settings": {"maxmemory": "150"}}, ""),
        (RAISED, {"settings": {"maxmemory": "500"}, **LARGER}, ""),
        (RAISED, {"settings": {"maxmemory": "120"}}, "sets maxmemory to '120'"),
        (RAISED, LARGER, "memory limit"),
        (LOWERED, {"settings": {"maxmemory": "500"}}, "sets maxmemory to '500'"),
        (LOWERED, {"shards": 2}, "removes shards"),
        (setting("hz", 20), {"shards": 2, **LARGER}, ""),
        (setting("hz", 20), {"settings": {"hz": "10"}}, "sets hz to '10'"),
        (setting("hz", 10, 50), {}, ""),
        (setting("commandlog-large-reply-max-len", 5), {"version": "8.0.14"}, "has no live setting"),
    ],
)
def test_conflicts_with_a_setting(overridden, changes, conflict):
    found = find_conflict(overridden, parse_preflight(SPEC), parse_preflight(SPEC | changes))
    assert conflict in found
    assert bool(found) == bool(conflict)


@pytest.fixture
def inputs(fake):
    created = props(fake, **SPEC, spec_digest="before")
    ensure_desired_state(connect(fake.kubeconfig, None), "valkey", "sessions", created["owner"])
    return created


def test_hold_is_shown_and_refuses_only_a_changed_spec(fake, inputs):
    put_overrides(fake, override(OverrideKind.HOLD), setting("hz", 20, expired=True))
    engine = Mock()
    warn_of_overrides(change(inputs, inputs, engine))
    (call,) = engine.warn.mock_calls
    assert "hold on repairs until 2999-01-01T00:00:00Z, by ann: incident" in call.args[0]
    refuse_conflicts(change(inputs, inputs))
    changed = change(inputs, inputs | {"spec_digest": "after"})
    with pytest.raises(ChangeRefusedError, match="valkeyctl override end sessions hold"):
        refuse_conflicts(changed)
    put_overrides(fake, override(OverrideKind.HOLD, expired=True))
    refuse_conflicts(changed)


@pytest.mark.usefixtures("one_run")
def test_refresh_names_the_overrides_and_the_check_after_it_does_not_repeat_them(fake, inputs, capsys):
    put_overrides(fake, override(OverrideKind.HOLD))
    provider = PreflightProvider()
    provider.read("valkey/sessions", inputs)
    assert "override: hold on repairs" in capsys.readouterr().err
    provider.check(inputs, inputs)
    assert "override: hold on repairs" not in capsys.readouterr().err


def test_expired_maxmemory_counts_while_no_server_shows_that_it_has_ended(fake, inputs):
    put_overrides(fake, setting("maxmemory", 150, 100, expired=True))
    with pytest.raises(ChangeRefusedError, match="an expired override stays"):
        refuse_conflicts(change(inputs, inputs | {"settings": {"maxmemory": "120"}}))


@pytest.mark.parametrize(
    ("overridden", "changes", "conflict"),
    [
        (RAISED, {}, ""),
        (RAISED, {"memory_limit": 512 << 20}, ""),
        (RAISED, {"memory_limit": 128 << 20}, "lowers the memory limit"),
        (LOWERED, {"shards": 3}, "removes shards"),
        (setting("hz", 20), {"memory_limit": 128 << 20, "shards": 3}, ""),
        (setting("maxmemory", 150, 100, expired=True), {"memory_limit": 128 << 20}, ""),
    ],
)
def test_update_stops_under_the_lease_if_a_late_setting_makes_it_unsafe(fake, api, overridden, changes, conflict):
    store(fake, *(with_memory_limit(pod(shard), spec=256 << 20, actual="256Mi") for shard in range(4)))
    put_overrides(fake, overridden)
    spec = {"shards": 4, "replicas": 0, "memory_limit": 256 << 20, "settings": {"live": {"maxmemory": "100"}}}
    desired = parse_inputs(props(fake, **spec | changes))
    with pytest.raises(ChangeRefusedError, match=conflict) if conflict else nullcontext():
        keep_late_settings(desired, MemberDiscovery(api, "valkey", "sessions"), Mock())
    assert read_overrides(api, "valkey", "sessions").entries == (overridden,)
