"""The catalog of server settings, compared with real servers."""

import fnmatch
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
import valkey

from dev.tools.generate_catalog import TARGET, VersionCatalog, probe, render, running
from tests.dataplane.servers import VERSIONS, binary
from tests.support.core import each_version
from tests.support.specs import IN_MEMORY
from valkey_components import ClusterArgs, ReplicaArgs
from valkey_components.config.render import base_file, live_file, settings_input
from valkey_components.config.versions import RELEASES
from valkeyctl.dataplane.directives.catalog import DEFAULTS, SETTINGS, START_ONLY
from valkeyctl.dataplane.directives.reserved import RESERVED, UNLISTED_DIRECTIVES, fixed_values, reserved_reason
from valkeyctl.dataplane.directives.values import ALIASES, canonical, value_problem
from valkeyctl.dataplane.settings import OBSOLETE_DIRECTIVES, changed_settings, directive, read_directives

pytestmark = pytest.mark.core

CATALOGS = {line: VersionCatalog(SETTINGS[line], START_ONLY[line], DEFAULTS[line]) for line in SETTINGS}


def test_every_minor_version_is_in_the_catalog() -> None:
    assert set(VERSIONS) <= set(SETTINGS) == set(RELEASES)


@each_version
@pytest.mark.slow
def test_catalog_matches_real_server(version: str) -> None:
    assert probe(version) == CATALOGS[version]


def test_generated_catalog_file_is_up_to_date() -> None:
    assert TARGET.read_text() == render(CATALOGS)


@each_version
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("save", "900 1 300 10"),
        ("save", ""),
        ("client-output-buffer-limit", "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60"),
        ("latency-tracking-info-percentiles", "50 99 99.9"),
        ("notify-keyspace-events", "AKE"),
        ("maxmemory-clients", "5%"),
        ("maxmemory", "100mb"),
        ("proc-title-template", '{title} a "quoted" \\ backslash'),
        ("activerehashing", "YES"),
        ("maxmemory-policy", "Allkeys-LRU"),
    ],
)
def test_valid_value_is_accepted_by_server(version: str, name: str, value: str, tmp_path: Path) -> None:
    assert value_problem(name, SETTINGS[version][name], value) == ""
    assert config_error(version, directive(name, value), tmp_path) is None


@each_version
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("save", "900"),
        ("save", "0 1"),
        ("client-output-buffer-limit", "replica 256mb"),
        ("client-output-buffer-limit", "replicas 0 0 0"),
        ("latency-tracking-info-percentiles", "101"),
        ("maxmemory-clients", "5Mi"),
        ("maxmemory", "-1"),
        ("hz", "1.5"),
        ("io-threads", "257"),
        ("appendfsync", "sometimes"),
        ("activerehashing", "true"),
    ],
)
def test_invalid_value_is_rejected_by_server(version: str, name: str, value: str, tmp_path: Path) -> None:
    assert value_problem(name, SETTINGS[version][name], value) != ""
    assert config_error(version, directive(name, value), tmp_path) is not None


@each_version
@pytest.mark.parametrize("persistent", [False, True])
def test_server_accepts_rendered_config(version: str, persistent: bool, tmp_path: Path) -> None:  # noqa: FBT001
    args = ClusterArgs.model_validate(
        IN_MEMORY
        | {
            "version": version,
            "config": {"maxmemory-policy": "allkeys-lfu", "hz": 25},
            **({"persistence": {"size": "1Gi"}} if persistent else {}),
        }
    )
    # /data exists only in a Pod.
    text = base_file(args) + live_file(args)
    assert config_error(version, text.replace('dir "/data"', f'dir "{tmp_path}"'), tmp_path) is None


@pytest.mark.parametrize("pattern", [pattern for patterns, _ in RESERVED for pattern in patterns.split()])
def test_every_reserved_pattern_matches_a_server_directive(pattern: str) -> None:
    known = {name for table in SETTINGS.values() for name in table}
    assert pattern in UNLISTED_DIRECTIVES or fnmatch.filter(known, pattern)


def test_reserved_section_contains_only_reserved_directives() -> None:
    for text in (base_file(ClusterArgs(persistence=False)), live_file(ClusterArgs(persistence=False))):
        reserved = [line.split(" ")[0] for line in text.split("# Reserved directives")[1].splitlines()[1:] if line]
        assert reserved
        assert [name for name in reserved if not reserved_reason(name)] == []


@each_version
def test_live_config_contains_only_mutable_settings(version: str) -> None:
    args = ClusterArgs.model_validate(
        IN_MEMORY | {"version": version, "config": {"maxclients": 500, "tcp-backlog": 100}}
    )
    names = {text.split(" ")[0] for text in live_file(args).splitlines() if text and not text.startswith("#")}
    assert {"maxclients", "maxmemory", "cluster-node-timeout", "repl-diskless-load"} <= names
    assert names & START_ONLY[version] == set()
    assert "tcp-backlog" in base_file(args)


def test_io_threads_is_live_only_on_versions_that_allow_it() -> None:
    for line, live in (("8.1", False), ("9.1", True)):
        args = ClusterArgs.model_validate(IN_MEMORY | {"version": line, "config": {"io-threads": 2}})
        assert ("io-threads" in live_file(args)) is live
        assert ("io-threads" in base_file(args)) is not live
    unknown = ClusterArgs.model_validate(
        IN_MEMORY | {"image": f"valkey/own@sha256:{'0' * 64}", "config": {"io-threads": 2}}
    )
    assert "io-threads" in base_file(unknown), "an unknown version must get the setting through a restart"


CANONICAL = {
    "save": "900 1  300 10",
    "client-output-buffer-limit": "replica 100mb 64mb 60",
    "latency-tracking-info-percentiles": "50 99.9 100",
    "notify-keyspace-events": "KEA",
    "maxmemory-clients": "5%",
    "maxmemory": "100mb",
    "proc-title-template": '{title} a "quoted" \\ backslash',
    "activerehashing": "No",
    "maxmemory-policy": "Allkeys-LRU",
    "hz": "020",
    "locale-collate": "C",
}


@each_version
def test_config_get_matches_desired_values_after_config_set(version: str, tmp_path: Path) -> None:
    live = settings_input(
        ClusterArgs.model_validate({"version": version, "config": CANONICAL, "persistence": {"size": "1Gi"}})
    )["live"]
    with running(binary(version), str(tmp_path)) as client:
        client.execute_command("CONFIG", "SET", *(argument for name in CANONICAL for argument in (name, live[name])))
        actual = client.config_get(*CANONICAL)
    assert changed_settings({name: live[name] for name in CANONICAL}, actual) == {}
    for name in CANONICAL:
        assert changed_settings({name: live[name]}, {**actual, name: DEFAULTS[version][name]}) != {}, (
            "the default value must count as a difference"
        )


def config_error(line: str, text: str, folder: Path) -> str | None:
    """Return the server's error for a config file, or None if it parses up to the invalid line appended to it."""
    result = subprocess.run(
        [str(binary(line)), "-"],
        input=f"{text}\nno-such-setting-at-all x\n",
        capture_output=True,
        text=True,
        timeout=20,
        check=False,
        cwd=folder,
    )
    output = result.stdout + result.stderr
    assert ">>>" in output, output
    return None if "no-such-setting-at-all" in output else output


@each_version
def test_server_reports_every_valid_extreme_as_it_was_set(version: str, tmp_path: Path) -> None:
    """A value that the server clamps or respells would look like drift forever."""
    # Extreme values of these would exhaust the test's machine or close its connection.
    unsafe = ("maxclients", "io-threads", "maxmemory", "client-query-buffer-limit", "timeout")
    values = [("notify-keyspace-events", flags) for flags in ("AKEn", "Am", "Kn", "g$lshzxetdn")]
    for name, kind in SETTINGS[version].items():
        word, *limits = kind.split()
        if word in ("int", "memory") and name in DEFAULTS[version] and name not in unsafe and not reserved_reason(name):
            values += [(name, value) for value in limits or ("0", "1") if not value_problem(name, kind, value)]
    assert len(values) > 100
    with running(binary(version), str(tmp_path)) as client:
        for name, value in values:
            with suppress(valkey.ResponseError):  # The dry run reports a value that the server rejects.
                client.config_set(name, value)
                assert changed_settings({name: value}, client.config_get(name)) == {}
                client.config_set(name, DEFAULTS[version][name])


@each_version
def test_server_accepts_obsolete_directives(version: str, tmp_path: Path) -> None:
    for name in set(OBSOLETE_DIRECTIVES) - set(SETTINGS[version]):
        value = "no" if name == "sanitize-dump-payload" else "1"  # Valkey 9.1.0 still validates that one.
        assert config_error(version, directive(name, value), tmp_path) is None


@each_version
@pytest.mark.parametrize(
    ("name", "value"),
    [("maxmemory-clients", "0%"), ("save", "0900 01"), ("latency-tracking-info-percentiles", "99.99999999")],
)
def test_respelled_value_is_not_drift(version: str, name: str, value: str, tmp_path: Path) -> None:
    desired = canonical(name, value, kind=SETTINGS[version][name], defaults=DEFAULTS[version])
    with running(binary(version), str(tmp_path)) as client:
        client.config_set(name, desired)
        assert changed_settings({name: desired}, client.config_get(name)) == {}


@each_version
def test_each_live_setting_has_one_name_apart_from_the_known_aliases(version: str, tmp_path: Path) -> None:
    kinds = {name: SETTINGS[version][name].split()[0] for name in DEFAULTS[version] if name not in ALIASES}
    names = [name for name, kind in kinds.items() if kind in ("int", "memory") and not reserved_reason(name)]
    with running(binary(version), str(tmp_path)) as client:
        for name in set(names) - {"io-threads", "maxmemory", "maxclients"}:
            with suppress(valkey.ResponseError):
                before = client.config_get("*")
                client.config_set(name, int(before[name]) + 1)
                changed = {other for other, value in client.config_get("*").items() if value != before[other]}
                client.config_set(name, before[name])
                assert {ALIASES.get(other, other) for other in changed} == {name}


@each_version
@pytest.mark.parametrize("model", [ClusterArgs, ReplicaArgs])
def test_accepted_value_of_a_reserved_setting_is_the_one_in_use(
    version: str, model: type[ClusterArgs | ReplicaArgs]
) -> None:
    args = model.model_validate(IN_MEMORY | {"version": version})
    in_use = {**DEFAULTS[version], **read_directives(base_file(args) + live_file(args))}
    fixed = fixed_values(cluster=model.cluster_mode, tls=False)
    assert {name: in_use.get(name, value) for name, value in fixed.items()} == fixed
