"""Tests of the `modules` key and of module settings under `config`."""

from typing import Any

import pytest

from tests.unit.components.manifests.validation import config_problems
from tests.unit.components.recording import declare, declare_once
from tests.unit.operations.changes import assignment
from valkey_components.args.modules import bundle_warning
from valkeyctl.operations.report.lines import describe_config_changes

JSON, SEARCH = "/usr/lib/valkey/libjson.so", "/opt/modules/libsearch.so"


@pytest.mark.parametrize("architecture", ["cluster", "replica"])
def test_modules_and_their_settings_are_loaded_at_start(architecture: str) -> None:
    modules = [{"path": JSON}, {"path": SEARCH, "args": ['a "b"', 4, True]}]
    result = declare(architecture, modules=modules, config={"search.reader-threads": 2})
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
