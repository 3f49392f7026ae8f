"""Selection between host tools and built tools, and the bin directory that links the built ones."""

from pathlib import Path

import pytest

from dev.local import stack, tools
from dev.local.errors import BuildError
from dev.local.progress import Progress
from dev.local.toolchain import build, recipes


@pytest.fixture
def host_bin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Simulate a host without tools, and return an empty directory on its PATH."""
    folder = tmp_path / "machine"
    folder.mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for variable in ("PULUMI_HOME", "XDG_STATE_HOME", "LOCAL_KUBERNETES_BIN"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    # The system directories may contain kubectl, so expose only sh.
    (tmp_path / "system").mkdir()
    (tmp_path / "system" / "sh").symlink_to("/bin/sh")
    monkeypatch.setenv("PATH", f"{folder}:{tmp_path / 'system'}")
    return folder


def program(folder: Path, name: str, output: str = "") -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / name).write_text(f"#!/bin/sh\necho '{output}'\n")
    (folder / name).chmod(0o755)
    return folder / name


def recipes_to_build() -> set[str]:
    return {recipe.name for recipe in tools._required_recipes(tools._find_host_tools())}


def fake_build(recipe: recipes.Recipe) -> None:
    """Create a fake cache entry for the recipe."""
    for name in recipe.programs:
        program(build.entry_of(recipe), name, output=f"built {name}")


def test_pulumi_and_language_host_on_path_are_not_built(host_bin: Path) -> None:
    program(host_bin, "pulumi", "v3.273.0")
    assert "pulumi" not in recipes_to_build()
    assert "pulumi-language-python" in recipes_to_build()
    program(host_bin, "pulumi-language-python")
    assert "pulumi-language-python" not in recipes_to_build()


def test_language_host_next_to_a_symlinked_pulumi_is_found(host_bin: Path, tmp_path: Path) -> None:
    (host_bin / "pulumi").symlink_to(program(tmp_path / "opt", "pulumi", "v3.273.0"))
    program(tmp_path / "opt", "pulumi-language-python")
    assert {"pulumi", "pulumi-language-python"}.isdisjoint(recipes_to_build())


def test_ensure_combines_host_tools_and_built_tools(host_bin: Path) -> None:
    host_kubectl = program(host_bin, "kubectl", "Client Version: v1.34.1")
    for recipe in recipes.TOOLS_TO_RUN:
        fake_build(recipe)
    found = tools.ensure(Progress())
    assert found == tools.ensure(Progress())
    assert found.kubectl == host_kubectl
    assert (found.bin / "pulumi").exists()
    assert found.kubelet.read_text() == "#!/bin/sh\necho 'built kubelet'\n"
    assert found.provider == build.entry_of(recipes.PROVIDER) / "pulumi-resource-kubernetes"
    names = {path.name for path in found.bin.iterdir()}
    assert "pulumi-resource-kubernetes" not in names
    assert {"pulumi-language-python", "pulumi-language-python-exec", "pulumi-resource-pulumi-python"} <= names


def test_control_plane_of_another_version_can_be_selected(host_bin: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for recipe in recipes.TOOLS_TO_RUN:
        fake_build(recipe)
    monkeypatch.setenv("LOCAL_KUBERNETES_BIN", str(host_bin))
    with pytest.raises(BuildError, match="LOCAL_KUBERNETES_BIN"):
        tools.ensure(Progress())

    api_server = program(host_bin, "kube-apiserver", "Kubernetes v1.37.3")
    found = tools.ensure(Progress())
    assert (found.kube_apiserver, found.kubelet) == (api_server, found.bin / "kubelet")


@pytest.mark.usefixtures("host_bin")
def test_existing_cluster_needs_only_pulumi(capsys: pytest.CaptureFixture[str]) -> None:
    for recipe in recipes.PULUMI_TOOLS:
        fake_build(recipe)
    assert (tools.ensure_pulumi(Progress()).bin / "pulumi").exists()
    assert capsys.readouterr().err == ""


def test_other_stacks_are_listed_without_pulumi(tmp_path: Path) -> None:
    assert stack.other_stacks("local", tmp_path) == []
    stacks = tmp_path / ".pulumi" / "stacks" / "valkey"
    stacks.mkdir(parents=True)
    for name in ("local.json", "local.json.bak", "mine.json", "mine.json.bak", "mine.json.attrs"):
        (stacks / name).write_text("{}")
    assert stack.other_stacks("local", tmp_path) == ["mine"]
