"""The code bundles of the agent and of the Jobs, and the dynamic resource that stores one in a ConfigMap."""

from __future__ import annotations

import ast
import base64
import bz2
import io
import json
import re
import zipfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, cached_property
from hashlib import sha256
from importlib import metadata
from importlib.util import resolve_name
from itertools import zip_longest
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pulumi
from pulumi import dynamic

from valkeyctl.agent.bootstrap import MAIN_MODULE, MODULES_ENTRY
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.operations.preflight.immutable import owners
from valkeyctl.operations.props import CONNECTION_KEYS, WRITE_RETRY_S, changed, instance_ref_of
from valkeyctl.providers.base import Connection, Props, Provider, with_secret_outputs
from valkeyctl.providers.pulumi_compat import engine

if TYPE_CHECKING:
    from valkeyctl.kube.api.objects import Object

# ----------------------------------------------------------------------------------------------------------------------
# Selection and stripping of the Python sources that go into the agent bundle.
#
# The result must be the same on every supported version of Python, so this module splits sources into statements
# itself: the output of `ast.unparse` and `tokenize` differs between versions, for f-strings in particular (PEP 701).
# Sources must be valid Python 3.11. The tests compare the result for every bundled module with what `ast` parses.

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
_TOKEN = re.compile(
    rf"""(?P<string>{_STRING})|(?P<comment>#[^\n]*)|(?P<continuation>\\\n)|(?P<newline>\n)|[^"'#\\\n]+""", re.DOTALL
)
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
    sources: dict[str, str] = {}
    pending = [entry]
    while pending:
        module = pending.pop()
        path = paths.get(module)
        if path is None or path in sources:
            continue
        statements = _read_statements(files[path])
        sources[path] = "\n".join(statements)
        package = path.rpartition("/")[0].replace("/", ".")
        pending += [module.rpartition(".")[0], *_imported_names(statements, package)]
    return sources


def strip(file: Path) -> str:
    """Return the source of `file` without docstrings, comments and blank lines, and with LF line endings."""
    return "\n".join(_read_statements(file))


def _read_statements(file: Path) -> list[str]:
    """Return the logical lines of `file` with their indentation, except those that are only a string literal."""
    code = [line for line in _logical_lines(file.read_text("utf-8-sig")) if not _DOCSTRING.fullmatch(line)]
    statements: list[str] = []
    for line, following in zip_longest(code, code[1:], fillvalue=""):
        # A block that consisted of a docstring still needs a body.
        is_empty_block = line.endswith(":") and _indent(following) <= _indent(line)
        statements.append(f"{line} pass" if is_empty_block else line)
    return statements


def _logical_lines(source: str) -> Iterator[str]:
    """Yield each non-empty logical line without its comments; line breaks inside brackets are kept."""
    line, depth = "", 0
    for token in _TOKEN.finditer(source + "\n"):
        kind, text = token.lastgroup, token.group()
        if kind == "newline":
            line = line.rstrip()
            if depth > 0:
                line += "\n"
            elif line:
                yield line
                line = ""
        elif kind != "comment":
            line += text
            if kind is None:
                depth += sum(map(text.count, "([{")) - sum(map(text.count, ")]}"))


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


# ----------------------------------------------------------------------------------------------------------------------
# The agent bundle, `agent.pyz`: the code that the sidecar runs on a stock Python image (ADR 0011).
#
# The bundle's digest is part of the Pod template, so a new digest replaces every Pod. The digest therefore covers only
# code that the agent imports, without docstrings and comments, and is the same on every machine that runs Pulumi.
# The Jobs that move data have a bundle of their own, `backup.pyz`, so that a change to their code replaces no Pod.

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
        return _zip({"__main__.py": self.loader, MODULES_ENTRY: bz2.compress(_to_json(self.modules), 9)})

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
        own = {path: source for path, source in self.modules.items() if path.partition("/")[0] not in LIBRARIES}
        return sha256(self.loader + _to_json(own) + _to_json(LIBRARIES)).hexdigest()[:16]


@cache
def agent_bundle(file: str = BUNDLE_FILE) -> Bundle:
    """Return the bundle `file` of the running copy of `valkeyctl`, built once per process. Raises as `build`."""
    return build(Path(__file__).parents[1], file)


def bundle_digest(file: str = BUNDLE_FILE) -> str:
    """Return `agent_bundle(file).digest` without the cost of reading the libraries. Raises as `build`."""
    return _without_libraries(file).digest


@cache
def _without_libraries(file: str) -> Bundle:
    _library_directories()  # Fail in the preview already if the bundle cannot be built.
    return _assemble(Path(__file__).parents[1], file, {})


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


# ----------------------------------------------------------------------------------------------------------------------
# The AgentCode resource: the ConfigMap with a bundle. Pulumi's state holds only hashes of the bundle.

# The Kubernetes client is imported inside functions, because the program imports this module and never needs it.
# ruff: noqa: PLC0415


class AgentCodeProvider(Provider):
    """The provider of AgentCode. Pulumi pickles it by reference, so its import path must not change.

    The outputs are the inputs and two more: `sha256`, the hash of the file as it was last written, and `drifted`,
    whether the last refresh found other bytes in the ConfigMap.
    """

    def on_diff(self, olds: Props, news: Props) -> dynamic.DiffResult:
        """Report a change if an input changed or the ConfigMap has drifted. Only warns if the API request fails."""
        replaces = changed(olds, news, ("namespace", "config_map"))
        if replaces or changed(olds, news, ("digest", "owner", "labels", *CONNECTION_KEYS)):
            return dynamic.DiffResult(changes=True, replaces=replaces)
        try:
            drifted = _has_drifted(_read_config_map(news), olds)
        except ValkeyctlError as error:
            engine().warn(str(error))
            drifted = bool(olds.get("drifted"))
        return dynamic.DiffResult(changes=drifted, replaces=[])

    def on_create(self, props: Props) -> dynamic.CreateResult:
        """Write the ConfigMap, adopting an existing one that has the same owner."""
        return dynamic.CreateResult(f"{props['namespace']}/{props['config_map']}", self.on_update({}, props))

    def on_read(self, id_: str, props: Props) -> dynamic.ReadResult:
        """Record whether the ConfigMap has drifted or was deleted. Keeps the state if the API request fails."""
        try:
            config_map = _read_config_map(props)
        except ValkeyctlError as error:
            engine().warn(str(error))
            return dynamic.ReadResult(id_, props)
        if config_map is None:
            return dynamic.ReadResult(None, props)
        return dynamic.ReadResult(id_, {**props, "drifted": _has_drifted(config_map, props)})

    def on_update(self, olds: Props, news: Props) -> Props:
        """Build the bundle and write it. Idempotent. Raises ValkeyctlError if its digest is not the requested one."""
        from valkeyctl.kube.ownership import write_bundle
        from valkeyctl.operations.session import kube_client

        ref, bundle = instance_ref_of(news), agent_bundle(_file_of(news))
        if bundle.digest != news["digest"]:
            raise ValkeyctlError(
                "cannot write the agent bundle",
                cause=f"its sources changed while Pulumi was running (expected digest {news['digest']}, found "
                f"{bundle.digest})",
                remedy="Run `pulumi up` again.",
            )
        write_bundle(
            kube_client(ref, retry_s=WRITE_RETRY_S),
            ref.namespace,
            str(news["config_map"]),
            files={_file_of(news): bundle.base64},
            owners=owners(olds, news),
            labels={str(key): str(value) for key, value in (news.get("labels") or {}).items()},
        )
        return {**news, "sha256": sha256(bundle.content).hexdigest(), "drifted": False}

    def on_delete(self, props: Props) -> None:
        """Delete the ConfigMap unless it has another owner. Idempotent."""
        from valkeyctl.kube.api.objects import path_of
        from valkeyctl.kube.ownership import owner_of
        from valkeyctl.operations.session import kube_client

        ref = instance_ref_of(props)
        config_map = _read_config_map(props)
        if config_map is not None and owner_of(config_map) == ref.owner:
            path = path_of("v1", "configmaps", ref.namespace, str(props["config_map"]))
            kube_client(ref).delete(path, uid=str(config_map["metadata"]["uid"]))


def _file_of(props: Props) -> str:
    return str(props.get("file") or BUNDLE_FILE)


def _read_config_map(props: Props) -> Object | None:
    from valkeyctl.kube.ownership import read_bundle
    from valkeyctl.operations.session import kube_client

    ref = instance_ref_of(props)
    return read_bundle(kube_client(ref), ref.namespace, str(props["config_map"]))


def _has_drifted(config_map: Object | None, outputs: Props) -> bool:
    """Return whether the bundle in the ConfigMap is missing or differs in any byte from the one last written."""
    from valkeyctl.kube.ownership import binary_file

    return sha256(binary_file(config_map, _file_of(outputs))).hexdigest() != outputs.get("sha256")


class AgentCode(dynamic.Resource, module="valkey", name="AgentCode"):
    """The ConfigMap with the agent's bundle, or with that of the Jobs.

    A pulumi-kubernetes ConfigMap would put several hundred kilobytes into the state twice per instance, and
    `pulumi preview --diff` would compare two such strings character by character, with no time limit.
    """

    def __init__(
        self,
        name: str,
        *,
        connection: Connection,
        namespace: pulumi.Input[str],
        config_map: pulumi.Input[str],
        digest: str,
        owner: pulumi.Input[str],
        file: str = BUNDLE_FILE,
        labels: Mapping[str, pulumi.Input[str]] | None = None,
        opts: pulumi.ResourceOptions | None = None,
    ) -> None:
        """`digest` is `bundle_digest(file)`; the provider process builds the bundle and checks it."""
        props: dict[str, Any] = {
            **connection.props(),
            "namespace": namespace,
            "config_map": config_map,
            "file": file,
            "digest": digest,
            "owner": owner,
            "labels": dict(labels or {}),
        }
        super().__init__(AgentCodeProvider(), name, props, with_secret_outputs(opts))
