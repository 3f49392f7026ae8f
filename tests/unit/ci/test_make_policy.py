"""`make policy`: the preview command, profile selection, environment and error messages."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.unit.ci.pipelines import CHECKOUT, PREVIEW

#: A fake `pulumi` that prints the arguments and environment of a preview. Only the stacks in $STACKS exist.
FAKE_PULUMI = """#!/bin/sh
[ "$2" != init ] || { echo "encryptionsalt: v1" >>"stacks/Pulumi.$3.yaml"; touch created; exit 0; }
[ ! -e created ] || STACKS="$STACKS $STACK"
[ "$1" != preview ] || {
  echo "pulumi $*"
  env | grep -E "^(PULUMI_|KUBECONFIG)" | sort
}
case " $STACKS " in *" $STACK "*) exit 0 ;; esac
echo "error: no stack named '$STACK' found" >&2
exit 255
"""
#: A fake `python` that implements only `-m dev.local env`.
FAKE_PYTHON = """#!/bin/sh
[ "$*" = "-m dev.local env" ] || exit 9
echo "export KUBECONFIG=/local/kubeconfig"
echo "export PATH='{folder}:'$PATH"
echo "export PULUMI_HOME=/local/home"
echo "export PULUMI_BACKEND_URL='file:///local?metadata=skip'"
echo "export PULUMI_CONFIG_PASSPHRASE=''"
echo "unset PULUMI_CONFIG_PASSPHRASE_FILE"
"""
LOCAL_ENV = {
    "KUBECONFIG=/local/kubeconfig",
    "PULUMI_HOME=/local/home",
    "PULUMI_BACKEND_URL=file:///local?metadata=skip",
    "PULUMI_CONFIG_PASSPHRASE=",
}


@pytest.fixture
def tools(tmp_path: Path) -> Path:
    """Return a directory with the fake `pulumi` and `python`."""
    for name, text in (("pulumi", FAKE_PULUMI), ("python", FAKE_PYTHON.replace("{folder}", str(tmp_path)))):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    return tmp_path


def run(tools: Path, *, on_path: bool = True, stacks: str = "dev prod local", **variables: str) -> Mapping[str, str]:
    """Run `make policy`, and return its exit code, stdout and stderr.

    STACK and PROFILE are passed as make arguments, and the other `variables` in the environment.
    """
    arguments = [f"{name}={variables.pop(name)}" for name in ("STACK", "PROFILE") if name in variables]
    clean = {name: value for name, value in os.environ.items() if not name.startswith(("PULUMI", "KUBE", "MAKE"))}
    for name in ("STACK", "PROFILE"):
        clean.pop(name, None)
    # Exclude any real `pulumi` on the caller's PATH.
    path = "/usr/bin:/bin"
    process = subprocess.run(
        ["make", "-s", "--assume-old=venv", "policy", f"PY={tools / 'python'}", *arguments],
        cwd=CHECKOUT,
        env={**clean, "PATH": f"{tools}:{path}" if on_path else path, "STACKS": stacks, **variables},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    return {"code": str(process.returncode), "out": process.stdout, "err": process.stderr}


@pytest.mark.parametrize(
    ("stack", "profile", "expected_profile"),
    [("prod", "", "prod"), ("local", "", "dev"), ("", "", "dev"), ("dev", "prod", "prod")],
)
def test_runs_ci_preview_command_and_prints_profile(
    tools: Path, stack: str, profile: str, expected_profile: str
) -> None:
    arguments = {name: value for name, value in (("STACK", stack), ("PROFILE", profile)) if value}
    result = run(tools, **arguments)
    name = stack or "local"
    expected = PREVIEW.replace('"$STACK"', name).replace('"policies/profiles/$STACK.json"', "")
    assert result["out"].splitlines()[0] == f"{expected.strip()} policies/profiles/{expected_profile}.json"
    assert result["err"] == f"Checking stack {name} against policies/profiles/{expected_profile}.json\n"
    assert result["code"] == "0"


@pytest.mark.parametrize("arguments", [{"STACK": "prod-eu"}, {"STACK": "prod", "PROFILE": "prodd"}])
def test_missing_profile_is_rejected_with_a_fix(tools: Path, arguments: dict[str, str]) -> None:
    result = run(tools, **arguments)
    assert result["code"] == "2"
    assert result["out"] == ""
    stack, missing = arguments["STACK"], arguments.get("PROFILE", arguments["STACK"])
    assert f"policies/profiles/{missing}.json does not exist" in result["err"]
    assert "(available profiles: dev prod staging)" in result["err"]
    # If the stack has a profile, the error must not suggest using a weaker one or overwriting it.
    has_profile = stack == "prod"
    assert (f"make policy STACK={stack}\n" in result["err"]) is has_profile
    assert (f"make policy STACK={stack} PROFILE=dev" in result["err"]) is not has_profile
    assert (f"cp policies/profiles/dev.json policies/profiles/{stack}.json" in result["err"]) is not has_profile


def test_shell_environment_is_used_with_pulumi_on_path(tools: Path) -> None:
    assert run(tools, PULUMI_HOME="/mine")["out"].splitlines()[1:] == ["PULUMI_HOME=/mine"]


@pytest.mark.parametrize(
    "variable", ["KUBECONFIG", "PULUMI_HOME", "PULUMI_CONFIG_PASSPHRASE", "PULUMI_CONFIG_PASSPHRASE_FILE"]
)
def test_shell_variable_overrides_local_environment(tools: Path, variable: str) -> None:
    exported = set(run(tools, on_path=False, **{variable: "/mine"})["out"].splitlines()[1:])
    replaced = variable.removesuffix("_FILE")
    assert exported == {line for line in LOCAL_ENV if not line.startswith(f"{replaced}=")} | {f"{variable}=/mine"}


def test_custom_backend_disables_local_kubeconfig_and_passphrase(tools: Path) -> None:
    exported = run(tools, on_path=False, PULUMI_BACKEND_URL="s3://mine")["out"].splitlines()[1:]
    assert exported == ["PULUMI_BACKEND_URL=s3://mine", "PULUMI_HOME=/local/home"]


def test_stack_missing_from_local_backend_is_checked_in_a_temporary_project(tools: Path) -> None:
    stack_file = CHECKOUT / "stacks" / "Pulumi.prod.yaml"
    before = stack_file.read_text()
    result = run(tools, on_path=False, stacks="local", STACK="prod")
    assert result["code"] == "0", result["err"]
    assert "checking it as a new stack" in result["err"]
    (backend,) = [line for line in result["out"].splitlines() if line.startswith("PULUMI_BACKEND_URL=file://")]
    assert "/local?" not in backend
    assert not Path(backend.removeprefix("PULUMI_BACKEND_URL=file://")).exists()
    assert stack_file.read_text() == before
