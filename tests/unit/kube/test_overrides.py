"""The record of overrides: its expiry, concurrent writers, and the releases that may have one."""

from dataclasses import replace
from datetime import timedelta

import pytest

from tests.unit.kube.fake_api import USERNAME
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.errors import DesiredStateError
from valkeyctl.kube.labels import OVERRIDES_KEY
from valkeyctl.kube.records.desired_state import DesiredState, desired_state_path, write_desired_state
from valkeyctl.kube.records.overrides import (
    OverrideKind,
    Overrides,
    add_overrides,
    new_override,
    parse_overrides,
    read_overrides,
    remove_overrides,
    render_overrides,
)
from valkeyctl.kube.records.status import mark_destroying
from valkeyctl.version import VERSION

SCOPE = ("valkey", "cache")
PATH = desired_state_path(*SCOPE)
HOUR = timedelta(hours=1)
STATE = DesiredState(instance="cache", replicas=1, release=VERSION)


@pytest.fixture
def hold(api):
    write_desired_state(api, "valkey", STATE)
    return new_override(api, OverrideKind.HOLD, reason="repair", duration=HOUR)


def test_an_override_has_its_author_and_ends_at_its_expiry(api, hold):
    node = new_override(api, OverrideKind.AVOID_NODE, subject="node-1", reason="disk", duration=2 * HOUR)
    add_overrides(api, *SCOPE, hold, node)

    overrides, now = read_overrides(api, *SCOPE), api.now()
    assert hold.author == USERNAME
    assert (overrides.hold(now), overrides.avoided_nodes(now)) == (hold, {"node-1"})
    assert (overrides.hold(now + HOUR), overrides.avoided_nodes(now + HOUR)) == (None, {"node-1"})
    assert not overrides.active(now + 2 * HOUR)


def test_an_override_replaces_its_namesake_and_outlasts_the_removal_of_that_one(api, hold):
    longer = replace(hold, expires="2999-01-01T00:00:00Z")
    add_overrides(api, *SCOPE, hold)
    add_overrides(api, *SCOPE, longer)
    remove_overrides(api, *SCOPE, hold)
    assert read_overrides(api, *SCOPE).entries == (longer,)


def test_a_concurrent_override_is_kept(fake, api, hold):
    other = replace(hold, kind=OverrideKind.AVOID_NODE, subject="node-1")

    def write_first(method, _path):
        stored = fake.objects[PATH]
        if method == "PATCH" and OVERRIDES_KEY not in stored["data"]:
            fake.put(PATH, {**stored, "data": {**stored["data"], OVERRIDES_KEY: render_overrides(Overrides((other,)))}})

    fake.fault = write_first
    add_overrides(api, *SCOPE, hold)
    assert read_overrides(api, *SCOPE).entries == (other, hold)


def test_an_update_keeps_the_record_and_a_destroy_removes_it(api, hold):
    add_overrides(api, *SCOPE, hold)
    write_desired_state(api, "valkey", replace(STATE, replicas=2))
    assert read_overrides(api, *SCOPE).entries == (hold,)
    mark_destroying(api, *SCOPE, owner="")
    assert read_overrides(api, *SCOPE).entries == ()


@pytest.mark.parametrize(("release", "word"), [("0.9.0", "ignore"), ("", "being created"), ("99.0.0", "99.0")])
def test_agents_of_another_release_get_no_override(api, hold, release, word):
    write_desired_state(api, "valkey", replace(STATE, release=release))
    with pytest.raises(ValkeyctlError, match=word):
        add_overrides(api, *SCOPE, hold)
    assert read_overrides(api, *SCOPE).entries == ()


@pytest.mark.parametrize(("old", "new"), [("{", "["), ('Z"', '"'), ('"value": ""', '"value": "1\\nport 1"')])
def test_an_invalid_record_is_an_error(hold, old, new):
    text = render_overrides(Overrides((hold,))).replace(old, new)
    with pytest.raises(DesiredStateError, match=OVERRIDES_KEY):
        parse_overrides({"data": {OVERRIDES_KEY: text}})


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("maxmemory", str(200 << 20), "200mb"),
        ("maxmemory", str(3 << 30), "3gb"),
        ("maxmemory", "200000000", "200000000"),
        ("maxmemory", "0", "0"),
        ("maxclients", str(1 << 20), "1048576"),
    ],
)
def test_a_memory_size_is_shown_in_a_unit_that_keeps_it_exact(hold, name, value, shown):
    assert replace(hold, kind=OverrideKind.SETTING, subject=name, value=value).effect == f"{name} '{shown}'"
