"""A script that imports the agent from its bundle, and saves the bytecode of each module that this needed.

`bytecode.py` runs it in a new interpreter. The file that its argument names gets a marshaled dictionary of `.pyc`
files by module name.
The script imports no more than a Pod does before it has bytecode, because such a module would be left out.
"""

import marshal
import sys
from importlib import import_module
from importlib.util import MAGIC_NUMBER, source_hash

from valkeyctl.importer import Finder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import SourceFileLoader
    from zipimport import zipimporter

#: The flags of a `.pyc` file that Python uses only if the source has the hash that follows them (PEP 552).
_CHECKED_HASH = (0b11).to_bytes(4, "little")
#: The first connection to a host name imports this codec.
_IMPORTED_ON_USE = "encodings.idna"


class _Compiler(Finder):
    """A finder that compiles each module, records the bytecode, and lets the import run it."""

    def bytecode_of(self, name: str, sources: SourceFileLoader | zipimporter, /) -> bytes:
        source = sources.get_data(sources.get_filename(name))
        # The import replaces the file name. Docstrings and assertions would add a quarter to the size.
        code = compile(source, name, "exec", dont_inherit=True, optimize=2)
        self.modules[name] = MAGIC_NUMBER + _CHECKED_HASH + source_hash(source) + marshal.dumps(code)
        return self.modules[name]


if __name__ == "__main__":
    compiler = _Compiler({})
    compiler.install()
    import_module(_IMPORTED_ON_USE)
    main = import_module("valkeyctl.agent.main")
    for attribute in dir(main):
        getattr(main, attribute)  # This resolves the lazy imports of all topologies and failover modes.
    with open(sys.argv[1], "wb") as output:  # noqa: PTH123 - `pathlib` would be left out
        marshal.dump(compiler.modules, output)
