"""Installation of Pulumi's Kubernetes provider into a plugin directory.

The provider is kept off PATH: Pulumi treats a plugin on PATH as a development build, ignores its version and warns in
every preview and update.

Pulumi requests the provider in exactly the version of the Python package pulumi-kubernetes, and finds it by the name
of its directory. If that release is neither installed nor downloadable, the compiled provider takes its place,
although it may be older (ADR 22).
"""

import filecmp
import os
import shutil
from pathlib import Path

from ..cache import exclusive, make_once
from ..paths import contexts_dir, state_dir
from .recipes import PROVIDER, REQUIRED_PROVIDER_VERSION

_FOLDER = f"resource-kubernetes-v{REQUIRED_PROVIDER_VERSION}"


def installed() -> Path | None:
    """Return the provider from the user's own Pulumi home if the required version is installed, otherwise None."""
    home = Path(os.environ.get("PULUMI_HOME") or Path.home() / ".pulumi").expanduser()
    if home.is_relative_to(state_dir()) or home.is_relative_to(contexts_dir()):
        return None  # This is the local environment's Pulumi home, so install() put the plugin there.
    folder = home / "plugins" / _FOLDER
    # Pulumi keeps a .partial file next to a plugin directory until the installation completes.
    incomplete = folder.with_name(f"{folder.name}.partial").exists()
    return folder / PROVIDER.name if (folder / PROVIDER.name).exists() and not incomplete else None


def install(provider: Path, home: Path) -> Path:
    """Install the provider into the Pulumi home `home` and return the installed path. Idempotent.

    Uses a hard link if possible, otherwise a copy. Replaces a different build of the same version.
    """
    folder = home / "plugins" / _FOLDER
    target = folder / PROVIDER.name
    if target.exists() and filecmp.cmp(provider, target):
        return target

    def make(work_dir: Path) -> None:
        staged = work_dir / folder.name
        staged.mkdir()
        try:
            os.link(provider, staged / PROVIDER.name)
        except OSError:  # Different filesystem, or no hard link support.
            shutil.copy2(provider, staged / PROVIDER.name)

    with exclusive(home / "plugins" / f".{folder.name}.replacing"):
        if folder.exists() and not (target.exists() and filecmp.cmp(provider, target)):
            shutil.rmtree(folder)  # Built from a different recipe.
        make_once(folder, make)
    return target
