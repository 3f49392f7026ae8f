"""The selection of the Python sources that go into a bundle."""

import ast
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from importlib.util import resolve_name
from pathlib import Path


def collect(entries: AbstractSet[str], package: Path, libraries: Mapping[str, Path]) -> dict[str, Path]:
    """Return the files that the modules `entries` need, by their paths in the bundle, such as `valkeyctl/spawn.py`.

    These are the modules of `valkeyctl`, in the directory `package`, that they import directly or indirectly, and all
    modules of each library that one of them imports. `libraries` has the directory of each library by name.
    """
    # Listing the files, instead of probing for them, keeps the class `Progress` from matching `progress.py` on a
    # case-insensitive file system.
    files = _files_of("valkeyctl", package)
    paths = {path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path for path in files}
    selected: dict[str, Path] = {}
    seen: set[str] = set()
    pending = set(entries)
    while pending:
        module = pending.pop()
        seen.add(module)
        imported = {module.rpartition(".")[0]}
        if module in libraries:
            selected |= _files_of(module, libraries[module])
        elif path := paths.get(module):
            selected[path] = files[path]
            tree = ast.parse(files[path].read_bytes(), path)
            imported.update(_imported_names(tree, path.rpartition("/")[0].replace("/", ".")))
        pending |= imported - seen
    return selected


def _files_of(name: str, directory: Path) -> dict[str, Path]:
    return {f"{name}/{file.relative_to(directory).as_posix()}": file for file in directory.rglob("*.py")}


def _imported_names(node: ast.AST, package: str) -> Iterator[str]:
    """Yield every dotted name that may be a module imported at run time. Relative imports start at `package`."""
    match node:
        case ast.Import():
            yield from (alias.name for alias in node.names)
        case ast.ImportFrom():
            parent = resolve_name("." * node.level + (node.module or ""), package)
            yield from (f"{parent}.{alias.name}" for alias in node.names)
        case ast.expr() | ast.If(test=ast.Name(id="TYPE_CHECKING"), orelse=[]):
            return
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _imported_names(child, package)
