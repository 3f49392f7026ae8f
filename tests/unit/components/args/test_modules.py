"""Tests of the `modules` key and of module settings under `config`."""

from typing import Any

import pytest
from pydantic import ValidationError

from tests.unit.components.manifests.validation import config_problems
from tests.unit.components.recording import declare, declare_once
from tests.unit.operations.changes import assignment
from valkey_components.args.modules import bundle_warning
from valkeyctl.operations.report.lines import describe_config_changes

JSON, SEARCH = "/usr/lib/valkey/libjson.so", "/opt/modules/libsearch.so"
COORDINATOR = "search.use-coordinator"


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_modules_and_their_settings_are_loaded_at_start(architecture: str) -> None:
    modules = [{"path": JSON}, {"path": SEARCH, "args": ['a "b"', 4, True]}]
    result = declare(architecture, modules=modules, config={"search.reader-threads": 2, COORDINATOR: False})
    files = result["ConfigMap sessions-config"].inputs["data"]
    assert f'loadmodule "{JSON}"\nloadmodule "{SEARCH}" "a \\"b\\"" "4" "yes"\n' in files["valkey.conf"]
    assert 'search.reader-threads "2"\n' in files["valkey.conf"]
    assert "search" not in files["live.conf"]
    assert result.template() != declare_once(architecture).template()
    (assignment,) = (*result.of("SlotAssignment"), *result.of("PrimaryAssignment"))
    assert assignment.inputs["modules"] == [JSON, SEARCH]
    assert result["Preflight sessions"].inputs["start"]["modules"] == [[JSON], [SEARCH, 'a "b"', "4", "yes"]]


@pytest.mark.parametrize(
    ("config", "path", "fact"),
    [
        ({"modules": {"path": JSON}}, "modules", "must be a list"),
        ({"modules": [JSON]}, "modules[0]", "{path: "),
        ({"modules": [{"path": "libjson.so"}]}, "modules[0].path", "absolute path"),
        ({"modules": [{"path": JSON}, {"path": JSON}]}, "modules[1].path", "listed twice"),
        ({"modules": [{"path": JSON, "args": ["a\nport 1"]}]}, "modules[0].args[0]", "line break"),
        ({"config": {"json.max-path-limit": 1}}, 'config["json.max-path-limit"]', "`modules`"),
        ({"config": {"loadmodule": JSON}}, "config.loadmodule", "`modules`"),
        ({"modules": [{"path": JSON}], "config": {"ldap.bind_passwd": "x"}}, 'config["ldap.bind_passwd"]', "(hidden)"),
    ],
)
def test_invalid_module_is_a_config_error(config: dict[str, Any], path: str, fact: str) -> None:
    (line,) = config_problems(config)
    assert line.startswith(f"valkey:instances.a.{path} = ")
    assert fact in line


def server_file(architecture: str, *arguments: str, **spec: Any) -> str:
    program = declare(architecture, modules=[{"path": SEARCH, "args": list(arguments)}], **spec)
    return program["ConfigMap sessions-config"].inputs["data"]["valkey.conf"]


def test_coordinator_of_valkey_search_is_enabled_by_one_argument() -> None:
    enabled = server_file("cluster", config={COORDINATOR: True})
    assert f'loadmodule "{SEARCH}" "--use-coordinator"\n' in enabled
    assert COORDINATOR not in enabled, "the module does not register it, so the server would not start"
    assert server_file("cluster", "--use-coordinator") == enabled
    assert server_file("cluster", "--use-coordinator", config={COORDINATOR: "yes"}) == enabled


def test_valkey_search_runs_without_a_coordinator_on_request_or_without_shards() -> None:
    tls = {"tls": {"certificate": {"secretName": "tls"}}}
    assert "coordinator" not in server_file("cluster", config={COORDINATOR: False}, networking=tls)
    assert "coordinator" not in server_file("replica")


@pytest.mark.parametrize(
    ("arguments", "value", "networking", "fact"),
    [
        ((), None, {}, "`search.use-coordinator: yes`"),
        ((), "maybe", {}, "yes or no"),
        (("--use-coordinator",), False, {}, "contradicts"),
        ((), True, {"tls": {"certificate": {"secretName": "tls"}}}, "plain text"),
        (("--use-coordinator",), None, {"tls": {"certificate": {"secretName": "tls"}}}, "instead of this argument"),
        ((), True, {"policy": {"enabled": False}}, "without a password"),
        ((), True, {"access": {"type": "NodePort", "privateNodes": True}}, "external addresses"),
    ],
)
def test_cluster_refuses_partial_searches_and_an_exposed_coordinator(
    arguments: tuple[str, ...], value: object, networking: dict[str, Any], fact: str
) -> None:
    config = {} if value is None else {COORDINATOR: value}
    with pytest.raises(ValidationError) as raised:
        server_file("cluster", *arguments, config=config, networking=networking)
    (error,) = raised.value.errors()
    assert fact in error["msg"]


def test_bundle_image_without_modules_gets_instructions() -> None:
    assert f"modules: [{{path: {JSON}}}" in bundle_warning("docker.io/valkey/valkey-bundle:9.1.0", None)
    assert bundle_warning("valkey/valkey-bundle:9.1.0", []) == ""
    assert bundle_warning("valkey/valkey:9.1.0", None) == ""


def test_preview_says_that_an_unloaded_module_must_have_no_keys() -> None:
    settings = {"settings": {"live": {"hz": "10"}}}
    before = assignment({**settings, "modules": [JSON]})
    after = assignment({**settings, "modules": [SEARCH]})
    load, unload = describe_config_changes(before, after)
    assert load.endswith(f"load {SEARCH}")
    assert f"unload {JSON}: delete the module's keys first" in unload


@pytest.mark.parametrize(
    "spec",
    [
        {"modules": [{"path": "/extra/libexample.so"}], "config": {"example.threads": 2}},
        {"modules": [{"path": "/usr/lib/valkey/libexample.so", "args": ["config", "/extra/example.conf"]}]},
        {"modules": [{"path": "/usr/lib/valkey/libexample.so"}], "config": {"example.ca-path": "/extra/ca.crt"}},
    ],
    ids=["module", "argument", "setting"],
)
def test_dry_run_skips_modules_that_read_a_file_on_an_added_volume(spec: dict[str, Any]) -> None:
    server = {"name": "server", "volumeMounts": [{"name": "extra", "mountPath": "/extra"}]}
    config = {**spec.get("config", {}), "databases": 4}
    start = declare("cluster", **spec | {"config": config}, containers=[server])["Preflight sessions"].inputs["start"]
    assert (start["lacks_modules"], start["settings"], start["modules"]) == (True, {"databases": "4"}, [])
