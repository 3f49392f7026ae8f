"""The `__main__.py` of a bundle: `agent.pyz` runs `valkeyctl.agent`, and `backup.pyz` runs `valkeyctl.backup`."""

import gc
import os
import sys
from importlib import import_module

from valkeyctl.importer import Finder, read_bytecode

if __name__ == "__main__":
    # Imports create many objects that stay, so a collection among them would find little to free.
    gc.disable()
    Finder(read_bytecode()).install()
    package = os.path.basename(sys.path[0]).removesuffix(".pyz")  # noqa: PTH119 - `pathlib` is not needed yet
    main = import_module(f"valkeyctl.{package}.main").main
    gc.freeze()
    gc.enable()
    main()
