"""Selection and stripping of the Python sources that go into the agent bundle.

The result must be the same on every supported version of Python, so this module splits sources into statements
itself: the output of `ast.unparse` and `tokenize` differs between versions, for f-strings in particular (PEP 701).
Sources must be valid Python 3.11. The tests compare the result for every bundled module with what `ast` parses.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from importlib.util import resolve_name
from itertools import zip_longest
from pathlib import Path

# A string literal without its prefix. A backslash keeps the next character from ending a string, even a raw one.
# The groups must not be possessive: before 3.11.5, CPython mismatches a possessive group that contains a lookahead.
_STRING = "|".join(
    (
        r'"""(?:[^"\\]++|\\.|"(?!""))*"""',
        r"'''(?:[^'\\]++|\\.|'(?!''))*'''",
        r'"(?:[^"\\\n]++|\\.)*"',
        r"'(?:[^'\\\n]++|\\.)*'",
    )
)
# One line, which strings and backslashes may continue. The group is the part before the comment.
_LINE = re.compile(rf"""((?:[^"'#\\\n]++|{_STRING}|\\\n)*)(?:#[^\n]*)?\n""", re.DOTALL)
# The group is a bracket outside of strings.
_BRACKET = re.compile(rf"{_STRING}|([][(){{}}])", re.DOTALL)
_DOCSTRING = re.compile(rf"\s*[rRuU]?(?:{_STRING})", re.DOTALL)
_IMPORT = re.compile(r"\s*(?:import|from)\s")
_TYPE_CHECKING = re.compile(r"\s*if (?:\w+\.)?TYPE_CHECKING:")


def collect(entry: str, packages: Mapping[str, Path]) -> dict[str, str]:
    """Return the stripped source of module `entry` and of every module that it imports, directly or indirectly.

    `packages` maps the name of a top-level package to its directory; imports of other packages are ignored. Imports
    inside functions count. The result is keyed by POSIX path, such as `valkeyctl/agent/main.py`.
    """
    # Listing the files, instead of probing for them, keeps the class `Progress` from matching `progress.py` on a
    # case-insensitive file system.
    files = {
        f"{name}/{file.relative_to(directory).as_posix()}": file
        for name, directory in packages.items()
        for file in directory.rglob("*.py")
    }
    paths = {path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path for path in files}
    sources: dict[str, Sequence[str]] = {}
    pending = [entry]
    while pending:
        module = pending.pop()
        path = paths.get(module)
        if path is None or path in sources:
            continue
        sources[path] = statements = _statements(files[path].read_text("utf-8-sig"))
        package = path.rpartition("/")[0].replace("/", ".")
        pending += [module.rpartition(".")[0], *_imported_names(statements, package)]
    return {path: "\n".join(lines) for path, lines in sources.items()}


def strip(file: Path) -> str:
    """Return the source of `file` without docstrings, comments and blank lines, and with LF line endings."""
    return "\n".join(_statements(file.read_text("utf-8-sig")))


@cache
def _statements(source: str) -> Sequence[str]:
    """Return the logical lines of `source` with their indentation, except those that are only a string literal."""
    code = [line for line in _logical_lines(source) if not _DOCSTRING.fullmatch(line)]
    statements: list[str] = []
    for line, following in zip_longest(code, code[1:], fillvalue=""):
        # A block that consisted of a docstring still needs a body.
        is_empty_block = line.endswith(":") and _indent(following) <= _indent(line)
        statements.append(f"{line} pass" if is_empty_block else line)
    return statements


def _logical_lines(source: str) -> Iterator[str]:
    """Yield each non-empty logical line without its comments; line breaks inside brackets are kept."""
    line, depth = "", 0
    for code in _LINE.findall(source + "\n"):
        line = (line + code).rstrip()
        for bracket in filter(None, _BRACKET.findall(code)):
            depth += 1 if bracket in "([{" else -1
        if depth > 0:
            line += "\n"
        elif line:
            yield line
            line = ""


def _imported_names(statements: Sequence[str], package: str) -> Iterator[str]:
    """Yield every dotted name that may be a module imported at run time. Relative imports start at `package`."""
    # A module with `__getattr__` (PEP 562) imports on first use what it declares under `if TYPE_CHECKING`.
    has_lazy_exports = any(line.startswith("def __getattr__(") for line in statements)
    for line in statements if has_lazy_exports else _without_type_checking(statements):
        if not _IMPORT.match(line):
            continue
        node = ast.parse(line.lstrip()).body[0]
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = resolve_name("." * node.level + (node.module or ""), package)
            yield parent
            yield from (f"{parent}.{alias.name}" for alias in node.names)


def _without_type_checking(statements: Iterable[str]) -> Iterator[str]:
    """Yield the statements that are not in the body of an `if TYPE_CHECKING`."""
    block_indent: int | None = None
    for line in statements:
        if block_indent is None or _indent(line) <= block_indent:
            block_indent = _indent(line) if _TYPE_CHECKING.fullmatch(line) else None
            yield line


def _indent(line: str) -> int:
    return len(line) - len(line.lstrip())
