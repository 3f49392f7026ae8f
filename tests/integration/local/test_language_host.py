"""The Go tests of the Pulumi Python language host."""

import subprocess

import pytest

from dev.local.progress import Progress
from dev.local.toolchain import build, golang, recipes


# With an empty Go cache, this compiles the Pulumi SDK, possibly while the tools are being built.
@pytest.mark.timeout(1200)
def test_language_host_go_tests_pass() -> None:
    go = golang.find(Progress())
    result = subprocess.run(
        # go vet would analyze all Pulumi dependencies and slow down the builds that other tests wait for.
        [go.command, "test", *build.COMPILER_FLAGS, "-count=1", "-vet=off", "./..."],
        check=False,
        cwd=recipes.LANGUAGE_HOST.folder,
        env=build.environment(recipes.LANGUAGE_HOST),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=1180,
    )
    assert result.returncode == 0, result.stdout
    assert "ok" in result.stdout.split()
