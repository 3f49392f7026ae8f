"""The entry point of a code bundle: `__main__.py` in `agent.pyz` and in the Jobs' `backup.pyz` (ADR 0011).

The container's command verifies the bundle, and handles SIGTERM, before it runs this module. Modules are imported from
memory, because the container's root file system is read-only.
"""

from __future__ import annotations

import bz2
import io
import json
import sys
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from types import ModuleType

#: The zip entry with the modules. Its first line is a JSON object with the size of each top-level package. The packages
#: follow, each a JSON object from path to source that is compressed with bzip2, and unpacked only if it is imported.
MODULES_ENTRY = "modules"
#: The generated module that imports the bundle's `main` function.
MAIN_MODULE = "bundle_main"


class MemoryImporter:
    """A meta path finder and loader (see `importlib.abc`) for sources that are held in memory."""

    def __init__(self, packages: dict[str, bytes], archive: str) -> None:
        """`packages` holds the compressed packages by name. `archive` is the prefix of their paths in tracebacks."""
        self._packages = packages
        self._sources: dict[str, str] = {}
        self._archive = archive

    def find_spec(self, fullname: str, *_: object) -> ModuleSpec | None:
        """Return the spec of a module, or None if the module is not in the bundle."""
        if fullname in self._packages:
            self._sources.update(json.loads(bz2.decompress(self._packages[fullname])))
        path = self._path(fullname)
        if path not in self._sources:
            return None
        loader: Any = self  # Not a subclass of importlib.abc.Loader, which imports much that the agent never uses.
        spec = ModuleSpec(fullname, loader, origin=f"{self._archive}/{path}", is_package=path.endswith("/__init__.py"))
        spec.has_location = True
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        """Return None, which selects the default module type."""

    def exec_module(self, module: ModuleType) -> None:
        """Compile the module's source and run it."""
        path = self._path(module.__name__)
        code = compile(self._sources[path], f"{self._archive}/{path}", "exec", dont_inherit=True)
        exec(code, module.__dict__)  # noqa: S102

    def get_source(self, fullname: str) -> str:
        """Return the module's source, so that tracebacks can quote it."""
        return self._sources[self._path(fullname)]

    def _path(self, fullname: str) -> str:
        stem = fullname.replace(".", "/")
        package = f"{stem}/__init__.py"
        return package if package in self._sources else f"{stem}.py"


def install() -> None:
    """Read the bundle once and make its modules importable, ahead of any installed package of the same name."""
    archive = sys.path[0]
    zip_importer: Any = sys.modules[__name__].__loader__
    entry = io.BytesIO(zip_importer.get_data(f"{archive}/{MODULES_ENTRY}"))
    packages = {name: entry.read(size) for name, size in json.loads(entry.readline()).items()}
    importer: Any = MemoryImporter(packages, archive)
    sys.meta_path.insert(0, importer)


if __name__ == "__main__":
    install()
    __import__(MAIN_MODULE).main()
