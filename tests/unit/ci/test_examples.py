"""The GitHub Actions and GitLab CI examples: schema validity, and the Pulumi commands that they run."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.unit.ci.pipelines import CHECKOUT, COMMANDS, GITHUB, GITLAB, github_commands, gitlab_commands


def check_gitlab(pipeline: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.gitlab-ci"]
    command += ["--data-transform", "gitlab-ci", str(pipeline)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


def test_gitlab_example_matches_schema() -> None:
    result = check_gitlab(GITLAB)
    assert result.returncode == 0, result.stdout


def test_gitlab_jobs_reference_existing_templates_and_stages() -> None:
    """The schema does not check references to other jobs or to stages."""
    jobs: dict[str, Any] = yaml.safe_load(GITLAB.read_text())
    stages = jobs.pop("stages")
    for name, job in jobs.items():
        assert job.get("extends", ".pulumi") in jobs
        if not name.startswith("."):
            assert job["stage"] in stages


@pytest.mark.parametrize("commands", [github_commands, gitlab_commands])
def test_both_examples_run_the_same_commands(commands: Any) -> None:
    assert commands() == COMMANDS


def test_summaries_start_with_the_effect_on_the_data(tmp_path: Path) -> None:
    effect = "Diagnostics:\n    to do: migrate 4,096 slots\n\nResources:\n    ~ 1 to update\n"
    (tmp_path / "preview.log").write_text(f"Previewing update (dev):\n ~  ConfigMap cache refreshing\n{effect}")
    github = yaml.safe_load(GITHUB.read_text())["jobs"]["preview"]["steps"][-1]["run"]
    (gitlab,) = yaml.safe_load(GITLAB.read_text())[".preview"]["after_script"]
    env = {**os.environ, "GITHUB_STEP_SUMMARY": "summary.md"}
    for script in (github, gitlab):
        subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=env, check=True, timeout=60)
    assert (tmp_path / "summary.md").read_text() == f"```text\n{effect}```\n"
    assert (tmp_path / "summary.txt").read_text() == effect


def test_every_environment_has_a_stack_and_a_profile() -> None:
    matrix = yaml.safe_load(GITHUB.read_text())["jobs"]["drift"]["strategy"]["matrix"]["stack"]
    assert matrix == yaml.safe_load(GITLAB.read_text())["drift"]["parallel"]["matrix"][0]["STACK"]
    for stack in matrix:
        assert (CHECKOUT / "stacks" / f"Pulumi.{stack}.yaml").exists()
        assert (CHECKOUT / "policies" / "profiles" / f"{stack}.json").exists()


def test_github_pull_request_gets_only_dev_credentials() -> None:
    workflow: dict[str, Any] = yaml.safe_load(GITHUB.read_text())
    assert "secrets." not in str(workflow["env"])
    jobs = workflow["jobs"].values()
    # A job without `if` runs only after the job that it needs.
    assert all("if" in job or "needs" in job for job in jobs)
    unreviewed = [job for job in jobs if "pull_request" in job.get("if", "")]
    assert {job.get("environment") for job in unreviewed if "secrets." in str(job)} == {"dev-preview"}


def test_gitlab_merge_request_gets_only_dev_credentials() -> None:
    jobs: dict[str, Any] = yaml.safe_load(GITLAB.read_text())
    unreviewed = [job for job in jobs.values() if "merge_request_event" in str(job)]
    assert [job["variables"] for job in unreviewed if "extends" in job] == [{"STACK": "dev"}]
    assert not any("parallel" in job or "environment" in job for job in unreviewed)


@pytest.mark.parametrize("example", [GITHUB, GITLAB], ids=lambda path: path.name)
def test_every_job_with_the_requirements_installs_the_checkout(example: Path) -> None:
    text = example.read_text()
    assert text.count("--no-build-isolation -e .") == text.count("-r requirements.txt") > 0


def test_every_example_brings_the_python_that_the_program_requires() -> None:
    required = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["requires-python"].removeprefix(">=")
    for example in (GITHUB, GITLAB, CHECKOUT / "examples/operator/stack.yaml"):
        versions = re.findall(r'(?:image: python:|python-version: ")(\d+\.\d+)', example.read_text())
        assert set(versions) == {required}, example
