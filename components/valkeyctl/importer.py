"""The importer of the agent and the Jobs, which takes bytecode from the Pod's ConfigMaps (ADR 11).

Compiling would be three quarters of a start, because the stock image has no bytecode for the standard library either.
The bytecode is only a cache. Python compiles a module's source if its bytecode is missing, is for another minor version
of Python, or was made from another source.

This module is itself compiled at every start, so it imports little beyond what the installer has already imported.
"""

import marshal
import os
import sys
from hashlib import sha256
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import MAGIC_NUMBER
from zipimport import zipimporter
lazy from compression import zstd  # `valkeyctl` also imports this module, and works without libzstd.

# As in the standard library, this avoids the import of `typing`.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import ModuleType

#: The variable with the SHA-256 digest of the bytecode. Its value comes from the Pod template.
DIGEST_VARIABLE = "VALKEY_BYTECODE"
DIRECTORY = "/opt/valkey-bytecode"
#: The variable with another directory, for a process outside a Pod.
DIRECTORY_VARIABLE = "VALKEY_BYTECODE_DIR"
#: The files in `DIRECTORY`, each from a ConfigMap of its own. Joined, they are `MAGIC_NUMBER` and one zstd frame, which
#: holds a marshaled dictionary of `.pyc` files by module name.
PARTS = ("bytecode-0", "bytecode-1")

#: The imports of valkey-py that only its asyncio client uses, by importing module. Neither the agent nor a Job has one.
_UNUSED_IMPORTS = {
    "valkey": ("valkey",),  # The statement is `from valkey import asyncio`.
    "valkey._parsers.base": ("asyncio",),
    "valkey._parsers.libvalkey": ("asyncio",),
    "valkey._parsers.url_parser": ("valkey.asyncio.connection",),
    "valkey.commands.cluster": ("asyncio",),
}


class Loader(SourceFileLoader):
    """A loader that presents `bytecode` as a module's `.pyc` file. Its base class checks the source's hash in it."""

    def __init__(self, name: str, path: str, sources: SourceFileLoader | zipimporter, bytecode: bytes | None) -> None:
        """Wrap `sources`, the loader that has found the module's source at `path`."""
        super().__init__(name, path)
        self._sources = sources
        self._bytecode = bytecode

    def get_data(self, path: str) -> bytes:
        """Return the source or, once, the bytecode. Raises OSError if there is none."""
        if not path.endswith(".pyc"):
            return self._sources.get_data(path)
        bytecode = self._bytecode
        self._bytecode = None  # The module keeps its loader for good.
        if bytecode is None:
            raise FileNotFoundError(path)
        return bytecode

    def path_stats(self, path: str) -> dict[str, int]:  # noqa: ARG002 - the signature of the base class
        """Return a constant, because a file in a bundle has no time, and bytecode with a hash needs none."""
        return {"mtime": 0}

    def exec_module(self, module: ModuleType) -> None:
        """Run the module, with its `_UNUSED_IMPORTS` as lazy imports (PEP 810)."""
        if unused := _UNUSED_IMPORTS.get(self.name):
            vars(module)["__lazy_modules__"] = unused
        super().exec_module(module)


class Finder:
    """A finder that gives each module with a source a `Loader`, unless the image has bytecode of its own for it."""

    def __init__(self, modules: dict[str, bytes]) -> None:
        """Take over `modules`, the `.pyc` files by module name."""
        self.modules = modules
        self.has_bytecode = bool(modules)

    def install(self) -> None:
        """Handle all further imports, except those of built-in and frozen modules."""
        sys.dont_write_bytecode = True
        if sys.version_info < (3, 15, 1):
            zipimporter.get_filename = _source_path  # pyright: ignore[reportAttributeAccessIssue]
        sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module as Python does, and replace its loader."""
        spec = PathFinder.find_spec(fullname, path, target)
        if spec is None or spec.origin is None or not spec.origin.endswith(".py"):
            return spec
        sources: SourceFileLoader | zipimporter = spec.loader  # pyright: ignore[reportAssignmentType]
        loader = Loader(fullname, spec.origin, sources, self.bytecode_of(fullname, sources))
        if not os.path.exists(spec.cached or ""):  # noqa: PTH110 - `pathlib` would have to be compiled
            spec.loader = loader
        return spec

    def bytecode_of(self, name: str, _sources: SourceFileLoader | zipimporter, /) -> bytes | None:
        """Return the `.pyc` file of a module, if there is one, and release its memory."""
        return self.modules.pop(name, None)


def _source_path(bundle: zipimporter, name: str) -> str:
    """Return the path of a module in a bundle. Python 3.15.0 would compile the module for that, despite bytecode."""
    stem = f"{bundle.archive}/{name.replace('.', '/')}"
    return f"{stem}/__init__.py" if bundle.is_package(name) else f"{stem}.py"


def read_bytecode() -> dict[str, bytes]:
    """Return the Pod's `.pyc` files by module name, or none unless they have the digest and suit this Python."""
    directory = os.environ.get(DIRECTORY_VARIABLE, DIRECTORY)
    packed = b""
    try:
        for part in PARTS:
            with open(f"{directory}/{part}", "rb") as file:  # noqa: PTH123 - `pathlib` would have to be compiled
                packed += file.read()
    except OSError:
        return {}
    if sha256(packed).hexdigest() != os.environ.get(DIGEST_VARIABLE) or not packed.startswith(MAGIC_NUMBER):
        return {}
    return marshal.loads(zstd.decompress(packed.removeprefix(MAGIC_NUMBER)))  # noqa: S302 - verified above


def has_bytecode() -> bool:
    """Return whether this process has accepted the Pod's bytecode."""
    return any(isinstance(finder, Finder) and finder.has_bytecode for finder in sys.meta_path)
