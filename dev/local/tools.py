"""The binaries that the local cluster and stack need: found on PATH, or else downloaded or compiled, and cached."""

import math
import os
from dataclasses import dataclass
from multiprocessing.pool import ThreadPool
from pathlib import Path

from .cache import cache_key, make_once
from .paths import bin_dir
from .progress import Progress
from .toolchain import build, golang, host_tools, plugin, recipes
from .toolchain.recipes import Recipe

_STANDALONE = (host_tools.PULUMI, host_tools.ETCD, host_tools.COREDNS, host_tools.KUBE_ROUTER)


@dataclass(frozen=True)
class PulumiTools:
    """Absolute paths of the binaries that deploy a stack."""

    bin: Path
    """Directory of the built tools, to prepend to PATH. `pulumi` finds its language host there."""
    provider: Path
    """Pulumi's Kubernetes provider; see `toolchain.plugin.install`."""


@dataclass(frozen=True)
class Tools(PulumiTools):
    """Absolute paths of the binaries that also run the local cluster."""

    kubectl: Path
    kube_apiserver: Path
    kube_controller_manager: Path
    kube_scheduler: Path
    kubelet: Path
    kube_proxy: Path
    etcd: Path
    coredns: Path
    kube_router: Path


def ensure(progress: Progress) -> Tools:
    """Find, download or compile all tools. Idempotent; takes milliseconds when cached, and 11 minutes to compile.

    Raises BuildError, which includes the log path, if a build fails.
    """
    found = _find_host_tools()
    needed = _required_recipes(found)
    _download(_not_cached(needed), progress)
    _build(_not_cached(needed), progress)
    return _resolve_paths(found, needed)


def ensure_pulumi(progress: Progress) -> PulumiTools:
    """Find, download or compile only Pulumi, its language host and its provider. Otherwise like `ensure`."""
    found = _find_host_tools()
    needed = [recipe for recipe in _required_recipes(found) if recipe in recipes.PULUMI_TOOLS]
    _download(_not_cached(needed), progress)
    _build(_not_cached(needed), progress)
    return PulumiTools(bin=_link_bin_dir(needed), provider=_provider(found))


def present() -> Tools | None:
    """Return the same as `ensure`, or None if any tool would have to be built first."""
    found = _find_host_tools()
    needed = _required_recipes(found)
    return None if _not_cached(needed) else _resolve_paths(found, needed)


def _resolve_paths(found: dict[str, Path], needed: list[Recipe]) -> Tools:
    folder = _link_bin_dir(needed)
    # Prefer host tools over built ones. This matters for kubectl, which the Kubernetes build always includes.
    programs = {program: folder / program for recipe in needed for program in recipe.programs} | found
    return Tools(
        bin=folder,
        provider=_provider(found),
        kubectl=programs["kubectl"],
        kube_apiserver=programs["kube-apiserver"],
        kube_controller_manager=programs["kube-controller-manager"],
        kube_scheduler=programs["kube-scheduler"],
        kubelet=programs["kubelet"],
        kube_proxy=programs["kube-proxy"],
        etcd=programs["etcd"],
        coredns=programs["coredns"],
        kube_router=programs["kube-router"],
    )


def _provider(found: dict[str, Path]) -> Path:
    return found.get(recipes.PROVIDER.name) or build.entry_of(recipes.PROVIDER) / recipes.PROVIDER.name


def _find_host_tools() -> dict[str, Path]:
    """Return the tools that the host already has in a supported version, by program name."""
    found: dict[str, Path] = {}
    for requirement in _STANDALONE:
        if path := host_tools.find(requirement):
            found[requirement.program] = path
    if servers := host_tools.find_all(host_tools.KUBERNETES):  # All from the same minor version, or none.
        found |= servers
    found |= host_tools.selected_kubernetes()
    if path := host_tools.find(host_tools.KUBECTL):
        found[host_tools.KUBECTL.program] = path
    if path := plugin.installed():
        found[recipes.PROVIDER.name] = path
    if path := _language_host(found.get("pulumi")):
        found[host_tools.LANGUAGE_HOST] = path
    return found


def _language_host(pulumi: Path | None) -> Path | None:
    """Find the official Python language host on PATH, or next to `pulumi` as in the official distribution."""
    sibling = pulumi.resolve().parent / host_tools.LANGUAGE_HOST if pulumi else None
    return host_tools.program_on_path(host_tools.LANGUAGE_HOST) or (sibling if sibling and sibling.exists() else None)


def _required_recipes(found: dict[str, Path]) -> list[Recipe]:
    """Return the recipes for the tools that the host does not provide, longest build first."""
    needed = [recipe for recipe in recipes.TOOLS_TO_RUN if not _provided_by_host(recipe, found)]
    return sorted(needed, key=lambda recipe: -recipe.cost_s)


def _not_cached(needed: list[Recipe]) -> list[Recipe]:
    return [recipe for recipe in needed if not build.entry_of(recipe).exists()]


def _provided_by_host(recipe: Recipe, found: dict[str, Path]) -> bool:
    programs = recipe.links or (recipe.name,)
    return all(program in found for program in programs)


def _download(missing: list[Recipe], progress: Progress) -> None:
    """Try all downloads at once, so that a blocked network costs one timeout."""
    if not missing:
        return
    # Unlike an executor, a ThreadPool does not wait for its threads after Ctrl-C.
    with progress.step("Downloading the tools that are not installed"), ThreadPool(len(missing)) as pool:
        pool.starmap(build.download, [(recipe, progress) for recipe in missing])


def _build(missing: list[Recipe], progress: Progress) -> None:
    if not missing:
        return
    go = golang.find(progress)
    minutes = {recipe: math.ceil(recipe.cost_s / 60) for recipe in missing}
    total_minutes = math.ceil(sum(recipe.cost_s for recipe in missing) / 60)
    progress.log(f"Compiling with {go.version}, which takes about {total_minutes} minutes on two cores:")
    for recipe in missing:
        progress.log(f"  {recipe.name} ({minutes[recipe]} min); to avoid that, {_alternative(recipe)}")
    # One at a time: concurrent builds would each compile the packages that they have in common.
    for number, recipe in enumerate(missing, start=1):
        build.ensure(recipe, go, progress, label=f"[{number}/{len(missing)}] Building {recipe.name}")


def _alternative(recipe: Recipe) -> str:
    """Return what the user can install so that the tool need not be compiled."""
    if recipe is recipes.PROVIDER:
        return f"run `pulumi plugin install resource kubernetes {recipes.REQUIRED_PROVIDER_VERSION}`"
    if recipe.packages:
        return "install micromamba, with access to conda-forge"
    # The language host is part of a Pulumi installation.
    requirement = next((one for one in _STANDALONE if one.program == recipe.name), host_tools.PULUMI)
    return f"put {requirement} on PATH"


def _link_bin_dir(needed: list[Recipe]) -> Path:
    """Hard-link the built tools into one directory, because pulumi finds its helpers next to its own binary."""
    entries = {recipe: build.entry_of(recipe) for recipe in needed if recipe is not recipes.PROVIDER}
    folder = bin_dir(cache_key(sorted(entry.name.encode() for entry in entries.values())))

    def make(work_dir: Path) -> None:
        staged = work_dir / folder.name
        staged.mkdir()
        for recipe, entry in entries.items():
            for program in recipe.programs:
                os.link(entry / program, staged / program)

    make_once(folder, make)
    return folder
