"""Tests of the refusal of an `agent.image` that cannot run the agent."""

import subprocess
import sys
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.components.recording import declare
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.operations.changes import change
from tests.unit.operations.fake_dry_run_node import JOBS, DryRunNode, ended
from tests.unit.providers.instance import props
from tests.unit.providers.requests import first_request
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.operations.inputs.agent_image import needs_dry_run, python_problem
from valkeyctl.operations.steps.config.agent_image import dry_run_agent_image
from valkeyctl.providers.preflight import PreflightProvider

DIGEST = "@sha256:" + "0" * 64
IMAGE = f"python{DIGEST}"


def run_script(spec: Object, prelude: str = "") -> Object:
    """Run the container's command on this Python, after `prelude`, and return the status of the Pod."""
    _, option, script = spec["containers"][0]["command"]
    command = [sys.executable, "-I", "-S", option, f"import sys; {prelude}\n{script}"]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    return ended(result.returncode, result.stdout + result.stderr)


@pytest.mark.parametrize(
    ("image", "is_refused", "is_tested"),
    [
        ("python:3.15-slim", False, False),
        ("python:3.100", False, False),
        ("python:3.9", True, False),
        (f"registry.example.com:5000/library/python:3.13.1-slim{DIGEST}", True, True),
        (f"python:3.15-slim{DIGEST}", False, True),
        ("python:3-slim", False, True),
        ("example.com/base:3.2", False, True),
    ],
)
def test_a_tag_decides_only_if_it_names_the_python(image: str, *, is_refused: bool, is_tested: bool) -> None:
    assert (bool(python_problem(image)), needs_dry_run(image)) == (is_refused, is_tested)


@pytest.mark.parametrize(
    ("prelude", "cause"),
    [("sys.version_info = (3, 14, 2)", "it has Python"), ("sys.modules['_zstd'] = None", "incomplete.*_zstd")],
)
def test_an_upgrade_refuses_the_image_that_the_stack_has_had(fake: FakeApi, prelude: str, cause: str) -> None:
    program = declare("cluster", agent={"image": IMAGE}, imagePullSecrets=[{"name": "pull"}])
    inputs: dict[str, Any] = program["Preflight sessions"].inputs
    olds = props(fake, objects=[])
    news = {**olds, "agent_image": inputs["agent_image"], "dry_run_placement": inputs["dry_run_placement"]}
    node = DryRunNode(fake, lambda spec: run_script(spec, prelude))
    with pytest.raises(ChangeRefusedError, match=cause) as raised:
        PreflightProvider().on_update(olds, news, first_request())
    assert 'agent: {image: "python:3.15.2-slim"}' in raised.value.render()
    assert node.jobs[0]["spec"]["template"]["spec"]["imagePullSecrets"] == [{"name": "pull"}]


def test_an_image_without_python_is_refused(fake: FakeApi) -> None:
    DryRunNode(fake, lambda _spec: ended(128, 'exec: "python": executable file not found in $PATH', "StartError"))
    with pytest.raises(ChangeRefusedError, match="it has no python"):
        dry_run_agent_image(change({}, props(fake, agent_image=IMAGE)))


def test_a_suitable_image_is_tested_once(fake: FakeApi) -> None:
    node = DryRunNode(fake, run_script)
    inputs = props(fake, agent_image=IMAGE)
    for olds in ({}, inputs):
        dry_run_agent_image(change(olds, inputs, engine := Mock()))
        engine.warn.assert_not_called()
    assert len(node.jobs) == 1


def test_an_image_that_cannot_be_tested_is_a_warning(fake: FakeApi) -> None:
    fake.fault = lambda method, path: 403 if method == "POST" and path.startswith(JOBS) else None
    dry_run_agent_image(change({}, props(fake, agent_image=IMAGE), engine := Mock()))
    assert "could not be tested" in engine.warn.call_args.args[0]
