"""Pulling one image, or building it from its recipe."""

import shutil
from pathlib import Path

from ..cache import cache_key
from ..paths import images_dir
from ..progress import Progress
from ..toolchain import build as tool_build
from ..toolchain import golang, rclone
from . import archive, layer, registry, rootfs
from .recipes import Debian, File, HostPrograms, Program, Rclone, Recipe, version_in

_BUILD_MODULES = (archive, layer, rootfs)
"""Modules that determine the image contents. Their source is part of the cache key, so any edit rebuilds all images."""


def entry_of(recipe: Recipe) -> Path:
    """Return the path of the image's archive in the cache, whether or not it exists."""
    parts = [repr(recipe).encode(), *(Path(str(module.__file__)).read_bytes() for module in _BUILD_MODULES)]
    if isinstance(recipe.source, Program):
        parts.append(recipe.source.tool.key().encode())
    if isinstance(recipe.source, HostPrograms):
        parts.extend(program.read_bytes() for program in recipe.source.programs)
    return images_dir() / f"{recipe.name}-{cache_key(parts)}.tar"


def make(recipe: Recipe, target: Path, progress: Progress) -> None:
    """Write the image archive to `target`, using its parent directory as scratch space. Raises LocalError."""
    if not isinstance(recipe.source, HostPrograms) and registry.is_reachable(registry.host_of(recipe.repository)):
        try:
            registry.pull(recipe.public_ref, _pulled_refs(recipe), target)
        except registry.PullError as error:
            progress.log(f"Cannot pull {recipe.public_ref}, building it instead: {error}")
            target.unlink(missing_ok=True)
        else:
            return
    root = target.parent / "root"
    if isinstance(recipe.source, Debian):
        rootfs.unpack(recipe.source, root, log_name=recipe.name)
    elif isinstance(recipe.source, HostPrograms):
        rootfs.unpack(recipe.source.base, root, log_name=recipe.name)
        for program in recipe.source.programs:
            shutil.copy(program, root / "usr/local/bin")
            (root / "usr/local/bin" / program.name).chmod(0o755)
    elif isinstance(recipe.source, Rclone):
        rootfs.unpack(recipe.source.base, root, log_name=recipe.name)
        rootfs.add((File("usr/local/bin", mode=0o755, folder=True),), root)
        shutil.copy2(rclone.ensure(progress), root / "usr/local/bin/rclone")
    else:
        go = golang.find(progress)
        tool = recipe.source.tool
        folder = tool_build.ensure(tool, go, progress, label=f"Building {tool.name} for its image")
        root.mkdir()
        shutil.copy2(folder / tool.name, root / tool.name)
    rootfs.add(recipe.files, root)
    version = rootfs.version(recipe, root) if recipe.ask_version else recipe.tag
    refs = recipe.refs_of(version)
    if recipe.ask_version and recipe.public_ref != refs[0]:
        progress.log(f"{recipe.public_ref} is not available; using version {version} instead")
    layer_file = target.parent / "layer.tar"
    digest = layer.write(root, layer_file)
    archive.write(target, refs, recipe.config, layer_file, digest)


def _pulled_refs(recipe: Recipe) -> tuple[str, ...]:
    """Return the references for a pulled image, derived from the version in its tag."""
    try:
        return recipe.refs_of(version_in(recipe.tag))
    except ValueError:
        return (recipe.public_ref,)
