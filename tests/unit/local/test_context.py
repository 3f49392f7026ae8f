"""The selection of an existing cluster with `make up CONTEXT=…`."""

from pathlib import Path

import pytest
import yaml

from dev.local import context, paths
from dev.local.errors import LocalError
from dev.local.tools import PulumiTools
from valkeyctl.kube.api.kubeconfig import resolve

EKS = "arn:aws:eks:eu-west-1:1:cluster/test"
SERVERS = {"production": "https://production", EKS: "https://eks", paths.KUBE_CONTEXT: "https://local"}


@pytest.fixture(autouse=True)
def kubeconfig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("KUBECONFIG", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    document = {
        "current-context": "production",
        "contexts": [{"name": name, "context": {"cluster": name, "user": "me"}} for name in SERVERS],
        "clusters": [{"name": name, "cluster": {"server": server}} for name, server in SERVERS.items()],
        "users": [{"name": "me", "user": {"token": "hidden"}}],
    }
    path = tmp_path / ".kube" / "config"
    path.parent.mkdir()
    path.write_text(yaml.safe_dump(document))
    return path


def test_each_context_has_its_own_cluster_and_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tools = PulumiTools(tmp_path, tmp_path / "provider")
    tools.provider.touch()
    backends: set[str] = set()
    for name, server in SERVERS.items():  # In one shell, which keeps the previous exports.
        selected = context.find(name)
        exports = selected.exports(tools)
        monkeypatch.setenv("KUBECONFIG", exports["KUBECONFIG"])
        assert resolve(None, paths.KUBE_CONTEXT).server == resolve(None, None).server == server
        assert "hidden" not in (selected.state / "kubeconfig").read_text()
        assert not selected.state.is_relative_to(paths.state_dir())  # `make down` deletes that.
        backends.add(exports["PULUMI_BACKEND_URL"])
    assert len(backends) == len(SERVERS)


@pytest.mark.parametrize("name", ["", "kind"])
def test_unknown_context_does_not_select_the_current_one(name: str) -> None:
    with pytest.raises(LocalError, match=f"are: {EKS}, production"):
        context.find(name)


def test_invalid_kubeconfig_is_not_quoted(kubeconfig: Path) -> None:
    kubeconfig.write_text("token: [hidden")
    with pytest.raises(LocalError, match=r"not valid YAML$"):
        context.find("production")


def test_stack_that_selects_its_own_cluster_is_refused() -> None:
    context.require_alias("local")
    with pytest.raises(LocalError, match=r"Pulumi\.prod\.yaml"):
        context.require_alias("prod")
