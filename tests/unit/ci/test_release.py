"""The versions in the documentation, and the third-party notices, agree with what is pinned."""

import io
import re
import zipfile
from importlib import metadata

import pytest

from dev.local.toolchain import host_tools, recipes
from tests.support.bundle import agent_bundle
from tests.support.package import CHECKOUT
from valkeyctl.providers.bundle.archive import LIBRARIES


def read(path: str) -> str:
    return (CHECKOUT / path).read_text()


def minimum(package: str) -> str:
    return re.findall(rf'"{package}>=([\d.]+)', read("pyproject.toml"))[0]


def accepted_versions(package: str) -> str:
    """Return the range of versions in words. A cap at the next major version is not mentioned."""
    cap = re.search(rf'"{package}>=[\d.]+,<(\d+)\.(\d+)"', read("pyproject.toml"))
    if cap is None:
        return f"{minimum(package)} or later"
    return f"{minimum(package)} to {cap[1]}.{int(cap[2]) - 1}"


def test_readme_and_local_cluster_require_the_pulumi_of_the_package() -> None:
    assert set(re.findall(r"Pulumi (3\.\d+)", read("README.md"))) == {minimum("pulumi")}
    assert host_tools.version_in(minimum("pulumi")) == host_tools.PULUMI.minimum


def test_tested_versions_are_the_pinned_ones() -> None:
    page = read("docs/tested.md")
    for package in ("pulumi", "pulumi-kubernetes"):
        (pinned,) = re.findall(rf"^{package}==(\S+)", read("constraints.txt"), re.MULTILINE)
        assert f"`{package}` | {accepted_versions(package)} | {pinned} |" in page
    cli = recipes.pinned("pulumi", "github.com/pulumi/pulumi/pkg/v3").removeprefix("v")
    for version in (cli, recipes.PROVIDER_VERSION, recipes.KUBERNETES_VERSION.rpartition(".")[0]):
        assert f"| {version}," in page


@pytest.mark.parametrize("library", LIBRARIES)
def test_bundle_contains_the_licenses_of_its_libraries(library: str) -> None:
    notices = zipfile.Path(io.BytesIO(agent_bundle().content), "NOTICES.txt").read_text()
    licenses = [file for file in metadata.files(library) or () if "licenses" in file.parts]
    assert licenses
    for file in licenses:
        assert file.read_text().strip() in notices, file
