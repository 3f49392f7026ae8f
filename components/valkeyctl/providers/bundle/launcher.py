"""The `__main__.py` of a bundle: `agent.pyz` runs `valkeyctl.agent`, and `backup.pyz` runs `valkeyctl.backup`."""

import sys
from importlib import import_module
from pathlib import Path
from zipimport import zipimporter


class SourceZipImporter(zipimporter):
    """A `zipimporter` for archives without bytecode, which compiles each module once instead of twice."""

    def get_filename(self, fullname: str) -> str:
        """Return a module's `__file__`. The base class compiles the module to learn that it is not a `.pyc` file."""
        name = fullname.rpartition(".")[2]
        file = f"{name}/__init__.py" if self.is_package(fullname) else f"{name}.py"
        return f"{self.archive}/{self.prefix}{file}"


if __name__ == "__main__":
    sys.path_hooks.insert(0, SourceZipImporter)
    sys.path_importer_cache.clear()
    import_module(f"valkeyctl.{Path(sys.path[0]).stem}.main").main()
