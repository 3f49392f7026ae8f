"""Recipes for the Go tools: where to download each one, and how to compile it otherwise.

Versions are pinned in each tool's go.mod. A tool's cache key covers its go.mod, go.sum, Go sources and the `repr` of
its recipe. Editing a Go comment, or renaming `Recipe`, `ModuleFile` or one of their fields, causes a rebuild.

Go reuses a compiled package only if all of its dependencies have the same versions. The provider, CoreDNS and
kube-router therefore pin the same versions of their common modules, and so do Pulumi and its language host.
"""

import importlib.metadata
import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from ..cache import cache_key
from .releases import ARCH, SYSTEM, Release

TOOLS = Path(__file__).resolve().parent.parent / "tools"
"""One directory per tool: go.mod, go.sum, and Go sources if the upstream module has no usable main package."""

PROVIDER_VERSION = "4.25.0"
"""Release of Pulumi's Kubernetes provider that the pinned commit belongs to. It is set here because the provider's Go
module has no release version. It may be older than the Python package pulumi-kubernetes; see `plugin`.
"""
REQUIRED_PROVIDER_VERSION = importlib.metadata.version("pulumi-kubernetes")
"""Release of the provider that the Python package requests, and that is downloaded."""

_STRIPPED = "-s -w"
_KUBE_BASE = "k8s.io/component-base/version"
_PROVIDER = "github.com/pulumi/pulumi-kubernetes/provider/v4"
_SDK = "github.com/pulumi/pulumi/sdk/v3"
_ETCD = "go.etcd.io/etcd/server/v3"
_ROUTER = "github.com/cloudnativelabs/kube-router/v2"


@dataclass(frozen=True)
class ModuleFile:
    """A non-Go file that a build needs from a Go module."""

    module: str
    path: str
    """Path relative to the module root."""
    version: str | None = None
    """For a JSON file, the value to write into its `version` field."""

    @property
    def name(self) -> str:
        return Path(self.path).name


@dataclass(frozen=True)
class Recipe:
    """Instructions for downloading or compiling one tool."""

    name: str
    """Name of the tool's directory under `TOOLS`, and of the binary."""
    package: str = "."
    """Import path of the main package."""
    ldflags: str = _STRIPPED
    tags: str = ""
    """Build tags, separated by commas."""
    links: tuple[str, ...] = ()
    """Names of a multi-call binary. If set, the binary is installed under these names instead of `name`."""
    sources: tuple[ModuleFile, ...] = ()
    """Files to copy next to the main package before the build."""
    scripts: tuple[ModuleFile, ...] = ()
    """Files to install next to the binary. They are made executable."""
    static: bool = False
    """Whether to build without cgo, for a container image that has no C library."""
    packages: tuple[str, ...] = field(default=(), repr=False, compare=False)
    """Packages on conda-forge with the same programs. They are tried first."""
    release: Release | None = field(default=None, repr=False, compare=False)
    """The makers' build. It is preferred over compiling."""
    cost_s: int = field(default=0, repr=False, compare=False)
    """Approximate seconds for an uncached build on two cores. It assumes that the longer builds ran before."""

    @property
    def folder(self) -> Path:
        return TOOLS / self.name

    @property
    def programs(self) -> tuple[str, ...]:
        """Names of all files that the build puts in the tool's cache directory."""
        return (*(self.links or (self.name,)), *(script.name for script in self.scripts))

    def key(self) -> str:
        """Return the cache key: a hash of the recipe, its release and its sources. The Go version is not included."""
        parts = [repr(self).encode()]
        if self.release:
            parts.append(self.release.url.encode())
        for path in sorted(module_files(self.folder)):
            parts += [path.relative_to(self.folder).as_posix().encode(), path.read_bytes()]
        return cache_key(parts)


def module_files(folder: Path) -> list[Path]:
    """Return go.sum, every go.mod and the non-test Go sources in a tool's directory."""
    sources = [path for path in folder.rglob("*.go") if not path.name.endswith("_test.go")]
    return [*folder.rglob("go.mod"), folder / "go.sum", *sources]


def required_go(recipes: Iterable[Recipe]) -> tuple[int, ...]:
    """Return the minimum Go version that satisfies all recipes, e.g. (1, 26, 6)."""
    return max(go_directive((recipe.folder / "go.mod").read_text()) for recipe in recipes)


def go_directive(go_mod: str) -> tuple[int, ...]:
    """Return the version in the `go` directive of a go.mod. Raises ValueError if there is none."""
    for line in go_mod.splitlines():
        words = line.split()
        if len(words) == 2 and words[0] == "go":
            return tuple(int(number) for number in words[1].split("."))
    raise ValueError("go.mod has no go directive")


def pinned(tool: str, module: str) -> str:
    """Return the version of a module in a tool's go.mod, e.g. "v1.34.4". Raises ValueError if it is not listed."""
    for line in (TOOLS / tool / "go.mod").read_text().splitlines():
        words = line.removeprefix("require").split()
        if len(words) >= 2 and words[0] == module and words[1].startswith("v"):
            return words[1]
    raise ValueError(f"the go.mod of {tool} does not pin {module}")


def compact_json(text: bytes, version: str | None) -> bytes:
    """Return the JSON without whitespace, with its `version` field set if `version` is given."""
    content = json.loads(text)
    if version is not None:
        content["version"] = version
    return json.dumps(content, separators=(",", ":"), ensure_ascii=False).encode()


def _github(repository: str, version: str, archive: str, checksums: str) -> Release:
    """Return a GitHub release. The file names may contain {version}, which has no "v", and {arch}."""
    version = version.removeprefix("v")
    archive, checksums = (name.format(version=version, arch=ARCH) for name in (archive, checksums))
    return Release(f"https://github.com/{repository}/releases/download/v{version}", archive, checksums)


KUBERNETES_VERSION = pinned("kubernetes", "k8s.io/kubernetes").removeprefix("v")

PULUMI = Recipe(
    "pulumi",
    "github.com/pulumi/pulumi/pkg/v3/cmd/pulumi",
    ldflags=f"{_STRIPPED} -X {_SDK}/go/common/version.Version={pinned('pulumi', _SDK)}",
    tags="disable_grpc_modules",  # Omits Envoy's API, which only the gRPC client of Google Cloud Storage uses.
    release=_github(
        "pulumi/pulumi",
        pinned("pulumi", _SDK),
        f"pulumi-v{{version}}-{SYSTEM}-{ARCH.replace('amd64', 'x64')}.tar.gz",
        "pulumi-{version}-checksums.txt",
    ),
    cost_s=290,
)
LANGUAGE_HOST = Recipe(
    "pulumi-language-python",
    scripts=(
        ModuleFile(_SDK, "python/cmd/pulumi-language-python-exec"),
        ModuleFile(_SDK, "python/dist/pulumi-resource-pulumi-python"),
    ),
    release=PULUMI.release,
    cost_s=5,
)
PROVIDER = Recipe(
    "pulumi-resource-kubernetes",
    ldflags=f"{_STRIPPED} -X {_PROVIDER}/pkg/version.Version={PROVIDER_VERSION}",
    sources=(
        ModuleFile(_PROVIDER, "cmd/pulumi-resource-kubernetes/schema.json", version=PROVIDER_VERSION),
        ModuleFile(_PROVIDER, "cmd/pulumi-resource-kubernetes/terraform-mapping.json"),
    ),
    release=_github(
        "pulumi/pulumi-kubernetes",
        REQUIRED_PROVIDER_VERSION,
        f"pulumi-resource-kubernetes-v{{version}}-{SYSTEM}-{ARCH}.tar.gz",
        "pulumi-kubernetes_{version}_checksums.txt",
    ),
    cost_s=300,
)
KUBERNETES = Recipe(
    "kubernetes",
    # The components report these values as their version, which version skew checks depend on.
    ldflags=f"{_STRIPPED} -X {_KUBE_BASE}.gitVersion=v{KUBERNETES_VERSION}"
    f" -X {_KUBE_BASE}.gitMajor=1 -X {_KUBE_BASE}.gitMinor={KUBERNETES_VERSION.split('.')[1]}",
    links=("kube-apiserver", "kube-controller-manager", "kube-proxy", "kube-scheduler", "kubectl", "kubelet"),
    # conda-forge's latest x86-64 build of the same minor version.
    packages=(
        "kubernetes-client==1.34.3[sha256=1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e]",
        "kubernetes-node==1.34.3[sha256=d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16]",
        "kubernetes-server==1.34.3[sha256=631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907]",
    ),
    release=Release(
        f"https://dl.k8s.io/v{KUBERNETES_VERSION}",
        f"kubernetes-server-linux-{ARCH}.tar.gz",
        f"kubernetes-server-linux-{ARCH}.tar.gz.sha256",
    ),
    cost_s=600,
)
ETCD = Recipe(
    "etcd",
    _ETCD,
    release=_github("etcd-io/etcd", pinned("etcd", _ETCD), "etcd-v{version}-linux-{arch}.tar.gz", "SHA256SUMS"),
    cost_s=50,
)
COREDNS = Recipe(
    "coredns",
    release=_github(
        "coredns/coredns",
        pinned("coredns", "github.com/coredns/coredns"),
        "coredns_{version}_linux_{arch}.tgz",
        "coredns_{version}_linux_{arch}.tgz.sha256",
    ),
    cost_s=15,
)
KUBE_ROUTER = Recipe(
    "kube-router",
    release=_github(
        "cloudnativelabs/kube-router",
        pinned("kube-router", _ROUTER),
        "kube-router_{version}_linux_{arch}.tar.gz",
        "kube-router_{version}_checksums.txt",
    ),
    cost_s=10,
)
PAUSE = Recipe("pause", static=True, cost_s=10)
"""The binary in the Pod sandbox image."""
ACTIONLINT = Recipe("actionlint", "github.com/rhysd/actionlint/cmd/actionlint", cost_s=20)
"""Linter for the GitHub Actions example. Only the tests build it."""
CERT_MANAGER = Recipe(
    "cert-manager",
    scripts=tuple(
        ModuleFile("github.com/cert-manager/cert-manager", f"deploy/crds/cert-manager.io_{plural}.yaml")
        for plural in ("certificates", "certificaterequests", "issuers")
    ),
    cost_s=180,
)
"""cert-manager's controllers and CRDs. Only `make test-full` builds them."""

PULUMI_TOOLS = (PULUMI, LANGUAGE_HOST, PROVIDER)
TOOLS_TO_RUN = (*PULUMI_TOOLS, KUBERNETES, ETCD, COREDNS, KUBE_ROUTER)
ALL = (*TOOLS_TO_RUN, PAUSE, ACTIONLINT, CERT_MANAGER)
