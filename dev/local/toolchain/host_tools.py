"""Discovery of tools that are already on the host's PATH in a supported version."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from ..errors import BuildError
from ..paths import cache_dir
from .recipes import KUBERNETES_VERSION

Version = tuple[int, ...]
KUBERNETES_VARIABLE = "LOCAL_KUBERNETES_BIN"
CONTAINERD_VARIABLE = "LOCAL_CONTAINERD_BIN"
VALKEY_VARIABLE = "LOCAL_VALKEY_BIN"
VALKEY_PROGRAMS = ("valkey-server", "valkey-cli")
_CONTAINERD_PROGRAMS = ("containerd", "containerd-shim-runc-v2")
_PROBE_TIMEOUT_S = 20
_KUBE_MINOR = int(KUBERNETES_VERSION.split(".")[1])


@dataclass(frozen=True)
class ToolRequirement:
    """A program, the arguments that print its version, and the supported range `minimum <= version < below`."""

    program: str
    arguments: tuple[str, ...]
    minimum: Version
    below: Version

    def __str__(self) -> str:
        minimum, below = (".".join(map(str, version)) for version in (self.minimum, self.below))
        return f"{self.program} >={minimum},<{below}"

    def accepts(self, version: Version | None) -> bool:
        return version is not None and self.minimum <= version < self.below


def _kubernetes_component(program: str) -> ToolRequirement:
    # A kubelet must not be newer than the API server, so require the same minor version for all components.
    return ToolRequirement(program, ("--version",), (1, _KUBE_MINOR), (1, _KUBE_MINOR + 1))


PULUMI = ToolRequirement("pulumi", ("version",), (3, 272), (4,))
LANGUAGE_HOST = "pulumi-language-python"
# kubectl supports API servers one minor version older and newer than itself.
KUBECTL = ToolRequirement("kubectl", ("version", "--client"), (1, _KUBE_MINOR - 1), (1, _KUBE_MINOR + 2))
KUBERNETES = tuple(
    _kubernetes_component(f"kube{name}")
    for name in ("-apiserver", "-controller-manager", "-scheduler", "let", "-proxy")
)
ETCD = ToolRequirement("etcd", ("--version",), (3, 6), (3, 7))
COREDNS = ToolRequirement("coredns", ("-version",), (1, 11), (2,))
KUBE_ROUTER = ToolRequirement("kube-router", ("--version",), (2, 1), (3,))


def find(requirement: ToolRequirement) -> Path | None:
    """Return the program on PATH if its version is supported, otherwise None. Ignores the tool cache."""
    path = program_on_path(requirement.program)
    return path if path is not None and requirement.accepts(_version(path, requirement.arguments)) else None


def find_all(requirements: Iterable[ToolRequirement]) -> dict[str, Path] | None:
    """Return the paths of all programs by name, or None if any is missing or unsupported."""
    found: dict[str, Path] = {}
    for requirement in requirements:
        path = find(requirement)
        if path is None:
            return None
        found[requirement.program] = path
    return found


def selected_kubernetes() -> dict[str, Path]:
    """Return the Kubernetes components in the directory that `LOCAL_KUBERNETES_BIN` names, whatever their version.

    Raises BuildError if it has none, because the tests would then run on the default version unnoticed.
    """
    folder = os.environ.get(KUBERNETES_VARIABLE)
    if not folder:
        return {}
    paths = [Path(folder).absolute() / requirement.program for requirement in KUBERNETES]
    found = {path.name: path for path in paths if os.access(path, os.X_OK)}
    if not found:
        raise BuildError(
            f"cannot use {KUBERNETES_VARIABLE}",
            cause=f"{folder} contains no Kubernetes component, such as kube-apiserver",
            fix="correct or unset the variable",
        )
    return found


def selected_containerd() -> Path | None:
    """Return the containerd in the directory that `LOCAL_CONTAINERD_BIN` names, or None if the variable is not set.

    Raises BuildError if containerd or its shim is missing there, because the host's would then run unnoticed.
    """
    folder = os.environ.get(CONTAINERD_VARIABLE)
    if not folder:
        return None
    if missing := [name for name in _CONTAINERD_PROGRAMS if not os.access(Path(folder, name), os.X_OK)]:
        raise BuildError(
            f"cannot use {CONTAINERD_VARIABLE}",
            cause=f"{folder} lacks {' and '.join(missing)}",
            fix="correct or unset the variable",
        )
    return Path(folder, "containerd").absolute()


@dataclass(frozen=True)
class ValkeyBuild:
    """A directory with the `VALKEY_PROGRAMS`. `version` is the server's, such as "9.2.2"."""

    folder: Path
    version: str

    @property
    def minor(self) -> str:
        """The minor version, such as "9.2"."""
        return ".".join(self.version.split(".")[:2])


def selected_valkey() -> ValkeyBuild | None:
    """Return the build in the directory that `LOCAL_VALKEY_BIN` names, or None if the variable is not set.

    Raises BuildError if a program is missing there or does not run, because a package's would then run unnoticed.
    """
    folder = os.environ.get(VALKEY_VARIABLE)
    if not folder:
        return None
    server = Path(folder, "valkey-server").absolute()
    if missing := [name for name in VALKEY_PROGRAMS if not os.access(Path(folder, name), os.X_OK)]:
        cause = f"{folder} lacks {' and '.join(missing)}"
    elif version := _version(server, ("--version",)):
        return ValkeyBuild(server.parent, ".".join(map(str, version)))
    else:
        cause = f"`{server} --version` prints no version"
    raise BuildError(f"cannot use {VALKEY_VARIABLE}", cause=cause, fix="correct or unset the variable")


def program_on_path(name: str) -> Path | None:
    """Search PATH like `shutil.which`, skipping directories inside the tool cache."""
    cache = str(cache_dir())
    folders = [folder for folder in os.environ.get("PATH", "").split(os.pathsep) if not folder.startswith(cache)]
    found = shutil.which(name, path=os.pathsep.join(folders))
    return Path(found).absolute() if found else None


def version_in(text: str) -> Version | None:
    """Parse the first dotted version in text such as "v3.276.0", "CoreDNS-1.14.7" or "etcd Version: 3.6.16"."""
    found = re.search(r"(?<![\w.])(?:[A-Za-z]+-)?v?(\d+(?:\.\d+)+)", text)
    return tuple(int(number) for number in found.group(1).split(".")) if found else None


def _version(path: Path, arguments: tuple[str, ...]) -> Version | None:
    """Return the program's version. Cached by path, size and mtime, since some programs take a second to print it."""
    status = path.stat()
    key = f"{path} {status.st_size} {status.st_mtime_ns} {' '.join(arguments)}"
    cache_file = cache_dir() / "versions.json"
    outputs = _read_cache(cache_file)
    if key not in outputs:
        output = _run_version_command(path, arguments)
        if not output:
            return None
        outputs[key] = output
        cache_file.parent.mkdir(parents=True, exist_ok=True)
        temp_file = cache_file.with_suffix(f".{os.getpid()}")
        temp_file.write_text(json.dumps(outputs, indent=1))
        temp_file.rename(cache_file)
    return version_in(outputs[key])


def _run_version_command(path: Path, arguments: tuple[str, ...]) -> str:
    try:
        result = subprocess.run(
            [path, *arguments],
            check=False,
            cwd="/",
            env={**os.environ, "PULUMI_SKIP_UPDATE_CHECK": "true"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_PROBE_TIMEOUT_S,
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    return result.stdout if result.returncode == 0 else ""


def _read_cache(cache_file: Path) -> dict[str, str]:
    try:
        content = json.loads(cache_file.read_text())
    except OSError, ValueError:
        return {}
    return content if isinstance(content, dict) else {}
