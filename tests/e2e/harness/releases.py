"""Edits of the product's code in one stack's project, which stand in for a new release."""

import shutil
from collections.abc import Generator
from contextlib import contextmanager

from tests.e2e.harness.program import Stack, sources

PROBE = "valkey_components/scripts/probe.sh"


def copy_sources(stack: Stack) -> None:
    """Give the stack a private copy of the packages, which `release` may edit."""
    for package in ("valkey_components", "valkeyctl"):
        (stack.project / package).unlink()
        shutil.copytree(sources() / package, stack.project / package)


@contextmanager
def release(stack: Stack, line: str, *paths: str) -> Generator[None]:
    """Add `line` to the start of scripts, or to the end of modules, during the block."""
    originals = {stack.project / path: (stack.project / path).read_text() for path in paths}
    for file, text in originals.items():
        file.write_text(f"{line}\n{text}" if file.suffix == ".sh" else f"{text}{line}\n")
    yield
    for file, text in originals.items():
        file.write_text(text)
