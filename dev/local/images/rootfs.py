"""Construction of an image's root filesystem in a directory."""

import os
import platform
import shutil
import subprocess
from collections import deque
from pathlib import Path

from ..errors import BuildError
from ..packages import DEBIAN_KEYRING, SYSTEM_PATH
from ..paths import cache_dir
from .recipes import Debian, File, Recipe, version_in

_TIMEOUT_S = 600
_VERSION_TIMEOUT_S = 30
# Suites that only supplement a Debian release.
_SUPPLEMENTARY_SUITES = ("-security", "-updates", "-backports", "-proposed-updates")


def unpack(source: Debian, target: Path, *, log_name: str) -> None:
    """Extract Debian packages and their dependencies into `target`, and apply `setup` and `only`.

    Maintainer scripts do not run, so the result is reproducible. Raises BuildError with the end of the log.
    """
    log = cache_dir() / "logs" / f"image-{log_name}.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    command = [
        "mmdebstrap",
        "--mode=root",
        "--variant=extract",
        "--format=directory",
        f"--include={','.join(source.packages)}",
        # Accept a mirror that is past its Valid-Until date. Signatures are still verified.
        '--aptopt=Acquire::Check-Valid-Until "false"',
        '--aptopt=Acquire::Languages "none"',
        source.suite,
        str(target),
        # Without a mirror, mmdebstrap uses Debian's own, whose keys only a Debian host trusts by default.
        mirror() or f"--keyring={DEBIAN_KEYRING}",
    ]
    with log.open("w") as output:
        try:
            done = subprocess.run(
                command,
                check=False,
                env={**os.environ, "PATH": f"{os.environ.get('PATH', '')}:{SYSTEM_PATH}"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                timeout=_TIMEOUT_S,
            )
        except subprocess.TimeoutExpired as error:
            raise BuildError(f"image {log_name}: mmdebstrap took more than {_TIMEOUT_S} s; see {log}") from error
    if done.returncode != 0:
        with log.open(errors="replace") as lines:
            last = "".join(deque(lines, maxlen=15)).rstrip()
        raise BuildError(f"image {log_name}: mmdebstrap failed (log: {log}):\n{last}")
    if source.setup:
        try:
            _run_in_image(target, source.setup, timeout_s=_TIMEOUT_S)
        except (OSError, subprocess.SubprocessError) as error:
            output = str(getattr(error, "stdout", "") or error)[-500:]
            raise BuildError(f"image {log_name}: its setup command failed", cause=output) from error
    if source.only:
        keep_only(source.only, target)


def keep_only(patterns: tuple[str, ...], root: Path) -> None:
    """Delete the files and links below `root` whose names match no pattern, and all empty directories."""
    for folder, folders, files in os.walk(root, topdown=False):
        for path in (Path(folder, name) for name in (*files, *folders)):
            if path.is_symlink() or not path.is_dir():
                if not any(path.match(pattern) for pattern in patterns):
                    path.unlink()
            elif not any(path.iterdir()):
                path.rmdir()


def mirror() -> str | None:
    """Return the URL of the host's APT mirror, or None if the host is not Debian. Raises BuildError."""
    if shutil.which("apt-get") is None:
        raise BuildError(
            "cannot build images: apt-get is not installed; use a Debian host or allow access to a registry"
        )
    if platform.freedesktop_os_release()["ID"] != "debian":
        return None  # The mirror of a derivative, such as Ubuntu, lacks Debian's releases.
    command = ["apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE) $(ORIGIN)"]
    targets = subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout
    if not targets.strip():  # Container images often have no package lists, and APT then knows no origins.
        command = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI) $(RELEASE)"]
        targets = subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout
    return main_archive(targets)


def mirror_of(root: Path) -> str:
    """Return the URL of the mirror from which `unpack` filled `root`."""
    return next(word for word in (root / "etc/apt/sources.list").read_text().split() if ":/" in word)


def main_archive(targets: str) -> str:
    """Return the first main-suite URL in lines of `<URL> <release> <origin>`, preferring the origin Debian."""
    found: list[tuple[bool, str]] = []
    for line in targets.splitlines():
        address, release, origin = [*line.split(maxsplit=2), "", "", ""][:3]
        if release and not release.endswith(_SUPPLEMENTARY_SUITES):
            found.append((origin.strip() != "Debian", address))
    if not found:
        raise BuildError("cannot build images: APT has no Debian mirror; add one to /etc/apt/sources.list.d")
    return min(found, key=lambda one: one[0])[1]


def add(files: tuple[File, ...], root: Path) -> None:
    """Write additional files, directories and symbolic links below `root`, replacing existing files."""
    for file in files:
        path = root / file.path
        _make_folder(path.parent, root)
        if file.folder:
            path.mkdir(exist_ok=True)
        else:
            path.unlink(missing_ok=True)
            if file.target is not None:
                path.symlink_to(file.target)
                continue
            path.write_text(file.content)
        path.chmod(file.mode)
        os.chown(path, file.owner, file.owner)


def _make_folder(folder: Path, root: Path) -> None:
    """Create a directory and its parents with mode 0755, regardless of the umask."""
    if folder == root or folder.exists():
        return
    _make_folder(folder.parent, root)
    folder.mkdir()
    folder.chmod(0o755)


def version(recipe: Recipe, root: Path) -> str:
    """Return the version that the image's program prints. Raises BuildError if it fails or prints none."""
    try:
        return version_in(_run_in_image(root, recipe.ask_version, timeout_s=_VERSION_TIMEOUT_S))
    except (OSError, subprocess.SubprocessError, ValueError) as error:
        raise BuildError(f"image {recipe.name}: {' '.join(recipe.ask_version)} printed no version: {error}") from error


def _run_in_image(root: Path, command: tuple[str, ...], *, timeout_s: float) -> str:
    """Run a command in a chroot of the image and return its output. Raises OSError and SubprocessError."""
    return subprocess.run(
        ["chroot", root, *command],
        check=True,
        env={"PATH": SYSTEM_PATH},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=timeout_s,
    ).stdout
