"""The agent bundle, `agent.pyz`: the code that the sidecar runs on a stock Python image (ADR 0011).

The bundle's digest is part of the Pod template, so a new digest replaces every Pod. The digest therefore covers only
code that the agent imports, without docstrings and comments, and is the same on every machine that runs Pulumi.
The Jobs that move data have a bundle of their own, `backup.pyz`, so that a change to their code replaces no Pod.
"""

from __future__ import annotations

import base64
import bz2
import io
import json
import zipfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache, cached_property
from hashlib import sha256
from importlib import metadata
from itertools import groupby
from pathlib import Path

import pulumi

from valkeyctl.agent.bootstrap import MAIN_MODULE, MODULES_ENTRY
from valkeyctl.providers.bundle.sources import collect, strip

#: The bundles' keys in their ConfigMaps, and so the names of the mounted files.
BUNDLE_FILE, JOB_BUNDLE_FILE = "agent.pyz", "backup.pyz"
#: The libraries in the bundle and their versions. pyproject.toml pins the same versions.
LIBRARIES = {"prometheus_client": "0.27.0", "urllib3": "2.8.0", "valkey": "6.2.0"}

_ENTRY_MODULES = {BUNDLE_FILE: "valkeyctl.agent.main", JOB_BUNDLE_FILE: "valkeyctl.backup.main"}
_ZIP_EPOCH = (1980, 1, 1, 0, 0, 0)
_ZIP_SYSTEM_UNIX = 3


@dataclass(frozen=True)
class Bundle:
    """The contents of a bundle: the source of its `__main__.py`, and the source of each module by path."""

    loader: bytes
    modules: Mapping[str, str] = field(repr=False)

    @cached_property
    def content(self) -> bytes:
        """The bytes of the `.pyz` file.

        The zip entries are stored and the modules are compressed with bzip2, because the output of deflate differs
        between zlib, zlib-ng and others.
        """
        by_package = groupby(sorted(self.modules.items()), lambda module: _package_of(module[0]))
        packages = {name: bz2.compress(_to_json(dict(modules))) for name, modules in by_package}
        sizes = json.dumps({name: len(package) for name, package in packages.items()}).encode()
        return _zip({"__main__.py": self.loader, MODULES_ENTRY: sizes + b"\n" + b"".join(packages.values())})

    @cached_property
    def base64(self) -> str:
        """The value for the ConfigMap's `binaryData`."""
        return base64.b64encode(self.content).decode()

    @cached_property
    def digest(self) -> str:
        """The version of the code, as 16 hexadecimal digits.

        A library counts by its pinned version, not by its files: builds of one release differ in generated files such
        as `urllib3/_version.py`.
        """
        own = {path: source for path, source in self.modules.items() if _package_of(path) not in LIBRARIES}
        return sha256(self.loader + _to_json(own) + _to_json(LIBRARIES)).hexdigest()[:16]


@cache
def agent_bundle(file: str = BUNDLE_FILE) -> Bundle:
    """Return the bundle `file` of the running copy of `valkeyctl`, built once per process. Raises as `build`."""
    return build(Path(__file__).parents[2], file)


def bundle_digest(file: str = BUNDLE_FILE) -> str:
    """Return `agent_bundle(file).digest` without the cost of reading the libraries. Raises as `build`."""
    return _without_libraries(file).digest


@cache
def _without_libraries(file: str) -> Bundle:
    _library_directories()  # Fail in the preview already if the bundle cannot be built.
    return _assemble(Path(__file__).parents[2], file, {})


def build(package: Path, file: str = BUNDLE_FILE) -> Bundle:
    """Build the bundle `file` from the `valkeyctl` package in directory `package` and the installed libraries.

    Raises pulumi.RunError if a library is not installed in its pinned version.
    """
    return _assemble(package, file, _library_directories())


def _assemble(package: Path, file: str, libraries: Mapping[str, Path]) -> Bundle:
    loader = strip(package / "agent" / "bootstrap.py")
    entry = _ENTRY_MODULES[file]
    modules = collect(entry, {"valkeyctl": package, **libraries})
    return Bundle(loader.encode(), {**modules, f"{MAIN_MODULE}.py": f"from {entry} import main"})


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


def _package_of(path: str) -> str:
    return path.removesuffix(".py").partition("/")[0]


def _to_json(mapping: Mapping[str, str]) -> bytes:
    return json.dumps(mapping, sort_keys=True).encode()


def _zip(entries: Mapping[str, bytes]) -> bytes:
    """Return an uncompressed zip file that records no time, file mode or operating system of this machine."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in sorted(entries.items()):
            entry = zipfile.ZipInfo(name, _ZIP_EPOCH)
            entry.create_system = _ZIP_SYSTEM_UNIX
            entry.external_attr = 0o100644 << 16
            archive.writestr(entry, content, zipfile.ZIP_STORED)
    return buffer.getvalue()
