"""The language host has tests of its own, in Go; they run with the rest."""

import subprocess

import pytest

from local.progress import Progress
from local.toolchain import build, golang, recipes


# On a fresh machine it compiles what the tools of the local cluster, which are built beside it, are made of, too.
@pytest.mark.timeout(1200)
def test_the_language_host_passes_its_tests() -> None:
    go = golang.find(Progress())
    done = subprocess.run(
        # Vet would go through all that Pulumi's engine is made of, beside the builds that other tests wait for.
        [go.command, "test", "-trimpath", "-count=1", "-vet=off", "./..."],
        check=False,
        cwd=recipes.LANGUAGE_HOST.folder,
        env=build.environment(recipes.LANGUAGE_HOST),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=1180,
    )
    assert done.returncode == 0, done.stdout
    assert "ok" in done.stdout.split()
