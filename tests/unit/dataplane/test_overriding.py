"""The settings that `valkeyctl config set` accepts."""

import pytest

from valkeyctl.dataplane.directives.catalog import SETTINGS, catalog_of_version
from valkeyctl.dataplane.directives.eviction import tightens
from valkeyctl.dataplane.directives.overriding import OverrideTarget, validate_setting
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.memory_budget import MIB

BUFFERS = "client-output-buffer-limit"
TARGET = OverrideTarget(
    catalog=catalog_of_version((9, 1)),
    spec={BUFFERS: "normal 1 0 0 replica 2 0 0 pubsub 3 0 0"},
    is_cluster=True,
    replicas=1,
    memory_limit=256 * MIB,
)


@pytest.mark.parametrize(
    ("given", "recorded"),
    [
        (("MAXMEMORY", "200mb"), ("maxmemory", str(200 * MIB))),
        (("lua-time-limit", "100"), ("busy-reply-threshold", "100")),
        ((BUFFERS, "pubsub 1kb 0 0"), (BUFFERS, "normal 1 0 0 replica 2 0 0 pubsub 1024 0 0")),
    ],
)
def test_setting_is_recorded_as_the_server_reports_it(given, recorded):
    assert validate_setting(*given, TARGET) == recorded


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("maxmemroy", "1gb", "did you mean maxmemory?"),
        ("maxmemory", "200Mi", "Valkey has no Mi"),
        ("maxmemory", "200", "did you mean 200mb?"),
        ("maxmemory", "256mb", "memory limit"),
        ("maxmemory", "0", "memory limit"),
        ("hz", "1000", "1 to 500"),
        ("proc-title-template", "a\nport 1", "control character"),
        ("min-replicas-to-write", "2", "reject every write"),
        ("replica-read-only", "no", "reserved"),
        ("databases", "32", "replaces the Pods"),
        ("appendonly", "no", "survives a restart"),
        ("cluster-node-timeout", "9000", "timeouts"),
        ("tls-protocols", "TLSv1.3", "must agree"),
    ],
)
def test_invalid_setting_is_refused(name, value, cause):
    with pytest.raises(ChangeRefusedError) as refused:
        validate_setting(name, value, TARGET)
    assert cause in refused.value.cause


def test_no_password_is_accepted_or_quoted():
    known = {name for kinds in SETTINGS.values() for name, kind in kinds.items() if kind in ("text", "special")}
    names = {name for name in known if "pass" in name or "auth" in name}
    assert {"requirepass", "primaryauth", "masterauth", "tls-key-file-pass"} <= names
    for name in (*names, "ldap.search_bind_passwd"):
        with pytest.raises(ChangeRefusedError) as refused:
            validate_setting(name, "hunter2", TARGET)
        assert "hunter2" not in refused.value.render()


@pytest.mark.parametrize(
    ("name", "loose", "tight"),
    [
        ("maxmemory", "200", "100"),
        ("maxmemory", None, "100"),
        ("maxmemory", "0", "100"),
        ("maxmemory-policy", None, "volatile-ttl"),
        ("maxmemory-policy", "volatile-lru", "allkeys-lfu"),
    ],
)
def test_only_one_direction_can_evict_keys(name, loose, tight):
    assert (tightens(name, loose, tight), tightens(name, tight, loose), tightens(name, tight, tight)) == (
        True,
        False,
        False,
    )
