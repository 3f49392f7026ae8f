"""Container images for the local cluster: pulled if their registry is reachable, otherwise built locally."""

import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from ..cache import make_once
from ..errors import LocalError
from ..progress import Progress
from . import archive, build, recipes

PAUSE_REF = "registry.k8s.io/pause:3.10"
"""The Pod sandbox image (containerd's `sandbox_image`)."""

_MAX_PARALLEL_BUILDS = 2


@dataclass(frozen=True)
class Image:
    """A cached image, ready for `ctr images import`."""

    name: str
    """Short display name, e.g. "valkey-9.1"."""
    refs: tuple[str, ...]
    """Fully qualified references of the image, e.g. "docker.io/valkey/valkey:9.1.2"."""
    archive_path: Path
    """Docker archive that is tagged with `refs`."""


def ensure(progress: Progress, wanted: Sequence[recipes.Recipe] = recipes.ALL) -> list[Image]:
    """Pull or build the images. Idempotent; takes milliseconds when cached and about a minute otherwise.

    Call `packages.ensure` first. Raises LocalError if an image can be neither pulled nor built.
    """
    missing = [recipe for recipe in wanted if not build.entry_of(recipe).exists()]
    if missing and os.geteuid() != 0:
        raise LocalError(
            "building container images requires root",
            cause="the files in an image are owned by root",
            fix="run the command as root",
        )
    executor = ThreadPoolExecutor(max_workers=_MAX_PARALLEL_BUILDS)
    try:
        futures = [
            executor.submit(_make, recipe, progress, f"[{number}/{len(missing)}] Image {recipe.name}")
            for number, recipe in enumerate(missing, start=1)
        ]
        for result in futures:
            result.result()
    finally:
        executor.shutdown(cancel_futures=True)  # Start no further image after Ctrl-C or a failure.
    return [_image(recipe) for recipe in wanted]


def _make(recipe: recipes.Recipe, progress: Progress, label: str) -> None:
    entry = build.entry_of(recipe)

    def make(work_dir: Path) -> None:
        with progress.step(label):
            build.make(recipe, work_dir / entry.name, progress)

    make_once(entry, make, on_wait=lambda: progress.log(f"{label}: waiting for another process that is building it"))


def _image(recipe: recipes.Recipe) -> Image:
    path = build.entry_of(recipe)
    return Image(name=recipe.name, refs=archive.refs(path), archive_path=path)
