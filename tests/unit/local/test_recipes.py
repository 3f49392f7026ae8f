"""Tool recipes: cache keys and pinned versions."""

import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from dev.local.toolchain import recipes
from dev.local.toolchain.recipes import Recipe, go_directive, module_files, pinned


@pytest.fixture
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Point `recipes.TOOLS` at a writable copy of the pause sources."""
    shutil.copytree(recipes.TOOLS / "pause", tmp_path / "pause")
    monkeypatch.setattr(recipes, "TOOLS", tmp_path)
    return tmp_path


@pytest.mark.parametrize("name", ["go.mod", "go.sum", "main.go"])
def test_key_changes_with_each_source_file(tools: Path, name: str) -> None:
    before = Recipe("pause").key()
    with (tools / "pause" / name).open("a") as file:
        file.write("\n// changed\n")
    assert Recipe("pause").key() != before


def test_key_changes_with_the_recipe_but_not_its_cost_estimate() -> None:
    base = recipes.PAUSE
    assert replace(base, ldflags="").key() != base.key()
    assert replace(base, static=False).key() != base.key()
    assert replace(base, release=recipes.ETCD.release).key() != base.key()
    assert replace(base, cost_s=base.cost_s + 1).key() == base.key()


@pytest.mark.parametrize("recipe", recipes.ALL, ids=lambda recipe: recipe.name)
def test_every_tool_is_pinned(recipe: Recipe) -> None:
    assert all(path.is_file() for path in module_files(recipe.folder))
    content = (recipe.folder / "go.mod").read_text()
    assert go_directive(content) >= (1, 24)
    if recipe.package == ".":
        assert (recipe.folder / "main.go").is_file()
    else:
        assert f"tool {recipe.package}" in content


def test_kubernetes_ldflags_and_staging_modules_match_the_pinned_version() -> None:
    assert pinned("kubernetes", "k8s.io/kubernetes") == f"v{recipes.KUBERNETES_VERSION}"
    assert f"gitVersion=v{recipes.KUBERNETES_VERSION} " in recipes.KUBERNETES.ldflags
    assert all(f"=={recipes.KUBERNETES_VERSION.rpartition('.')[0]}." in spec for spec in recipes.KUBERNETES.packages)
    staging = recipes.KUBERNETES_VERSION.replace("1.", "0.", 1)
    replaced = (recipes.KUBERNETES.folder / "go.mod").read_text()
    assert f"k8s.io/client-go => k8s.io/client-go v{staging}" in replaced


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (recipes.PULUMI, recipes.LANGUAGE_HOST),
        (recipes.PROVIDER, recipes.COREDNS),
        (recipes.PROVIDER, recipes.KUBE_ROUTER),
    ],
    ids=lambda recipe: recipe.name,
)
def test_tools_that_share_compiled_packages_pin_the_same_versions(first: Recipe, second: Recipe) -> None:
    def modules(recipe: Recipe) -> set[str]:
        return set(re.findall(r"(\S+) v\d", (recipe.folder / "go.mod").read_text()))

    common = modules(first) & modules(second)
    assert common
    assert [module for module in common if pinned(first.name, module) != pinned(second.name, module)] == []
