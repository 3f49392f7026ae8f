"""The agent bundle, `agent.pyz`: the code that the sidecar runs on a stock Python image (ADR 11).

A bundle is a zip file of unmodified sources. Its digest is part of the Pod template, so a new digest replaces every
Pod. It therefore has only the modules that the agent imports, and is the same on every machine that runs Pulumi.
The Jobs that move data have a bundle of their own, `backup.pyz`, so that a change to their code replaces no Pod.
"""

import io
import zipfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, cached_property
from hashlib import sha256
from importlib import metadata
from pathlib import Path

import pulumi

from valkeyctl.providers.bundle.sources import collect

#: The bundles' file names in a Pod.
BUNDLE_FILE = "agent.pyz"
JOB_BUNDLE_FILE = "backup.pyz"
#: The libraries in the bundle and their versions. pyproject.toml pins the same versions.
LIBRARIES = {"prometheus_client": "0.27.0", "urllib3": "2.8.1", "valkey": "6.2.0"}

PACKAGE = Path(__file__).resolve().parents[2]
#: A Pod runs `main` in `valkeyctl/agent/main.py`, and a Job runs `main` in `valkeyctl/backup/main.py`.
_ENTRY_MODULES = {BUNDLE_FILE: "valkeyctl.agent.main", JOB_BUNDLE_FILE: "valkeyctl.backup.main"}
#: The only module that the launcher imports by name.
_IMPORTER = "valkeyctl.importer"
_NOTICES = "NOTICES.txt"
_ZIP_EPOCH = (1980, 1, 1, 0, 0, 0)
_ZIP_SYSTEM_UNIX = 3
#: Builds of one release of urllib3 differ in this generated file, so the bundle has its own.
_URLLIB3_VERSION_FILE = "urllib3/_version.py"


@dataclass(frozen=True)
class Bundle:
    """The text files of a bundle, by path."""

    files: Mapping[str, str] = field(repr=False)

    @cached_property
    def content(self) -> bytes:
        """The `.pyz` file: an uncompressed zip file that records no time, file mode or operating system."""
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w") as archive:
            for path, text in sorted(self.files.items()):
                entry = zipfile.ZipInfo(path, _ZIP_EPOCH)
                entry.create_system = _ZIP_SYSTEM_UNIX
                entry.external_attr = 0o100644 << 16
                archive.writestr(entry, text, zipfile.ZIP_STORED)
        return buffer.getvalue()


def code_files(texts: Mapping[str, str], bundle: str | None) -> dict[str, bytes]:
    """Return the files of a Pod's code by name: `texts`, and the named bundle, if any. Raises as `build`."""
    files = {name: text.encode() for name, text in texts.items()}
    return files | ({bundle: bundle_content(bundle)} if bundle else {})


def digest_of(files: Mapping[str, bytes]) -> str:
    """Return the hash that `sha256sum FILES | sha256sum` prints for the files in the order of their names."""
    listing = "".join(f"{sha256(content).hexdigest()}  {name}\n" for name, content in sorted(files.items()))
    return sha256(listing.encode()).hexdigest()


@cache
def bundle_content(file: str, package: Path = PACKAGE) -> bytes:
    """Return `build(package, file).content`, from a cache on disk if no source has changed. Raises as `build`.

    The cache is in the package's `__pycache__`, whose writers can already change the code.
    """
    path = package / "__pycache__" / file
    sources = _source_hash(package)
    if (content := read_cache(path, sources)) is not None:
        return content
    content = build(package, file).content
    if _source_hash(package) == sources:  # Otherwise a source was edited during the build.
        write_cache(path, sources, content)
    return content


def read_cache(path: Path, key: bytes) -> bytes | None:
    """Return what `write_cache` has stored for `key`, or None if the file is missing, stale or partly written."""
    with suppress(OSError):
        checksum, _, content = path.read_bytes().partition(b"\n")
        if checksum == _checksum(key + content):
            return content
    return None


def write_cache(path: Path, key: bytes, content: bytes) -> None:
    """Store `content` after a checksum of both `key` and itself. Does nothing if `path` cannot be written."""
    with suppress(OSError):
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(_checksum(key + content) + b"\n" + content)


def build(package: Path, file: str = BUNDLE_FILE) -> Bundle:
    """Build the bundle `file` from the `valkeyctl` package in directory `package` and the installed libraries.

    Raises pulumi.RunError if a library is not installed in its pinned version.
    """
    sources = collect({_IMPORTER, _ENTRY_MODULES[file]}, package, _library_directories())
    sources["__main__.py"] = package / "providers" / "bundle" / "launcher.py"
    sources[_NOTICES] = Path(__file__).with_name(_NOTICES)
    # Text mode undoes the CRLF line endings of a checkout on Windows.
    files = {path: source.read_text("utf-8") for path, source in sources.items()}
    files[_URLLIB3_VERSION_FILE] = f"__version__ = {LIBRARIES['urllib3']!r}\n"
    return Bundle(files)


def _source_hash(package: Path) -> bytes:
    """Return a hash of all files that a build may read, including the code that builds."""
    directories = (package, *_library_directories().values())
    sources = (file for directory in directories for file in directory.rglob("*.py"))
    files = (*filter(Path.is_file, sources), Path(__file__).with_name(_NOTICES))
    return digest_of({str(file): file.read_bytes() for file in files}).encode()


def _checksum(content: bytes) -> bytes:
    return sha256(content).hexdigest().encode()


def _library_directories() -> dict[str, Path]:
    return {name: _library_directory(name) for name in LIBRARIES}


def _library_directory(name: str) -> Path:
    """Return the directory of an installed library, without importing it, after checking its version."""
    required = f"{name}=={LIBRARIES[name]}"
    installed = next(iter(metadata.distributions(name=name)), None)
    if installed is None or installed.version != LIBRARIES[name]:
        found = f"{name} {installed.version} is installed" if installed else f"{name} is not installed"
        raise pulumi.RunError(
            "cannot build the agent bundle\n"
            f"  cause: the agent runs {required} in every Pod, but {found}\n"
            f"  fix:   Run `pip install {required}` in the Python environment of the Pulumi program."
        )
    return Path(str(installed.locate_file(name)))
