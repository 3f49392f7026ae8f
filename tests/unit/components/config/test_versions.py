"""Tests of version and image reference parsing."""

import pytest

from valkey_components import ClusterArgs
from valkey_components.config.render import start_input
from valkey_components.config.versions import (
    RELEASES,
    catalog_of,
    image_of,
    image_problem,
    version_label,
    version_of,
    version_problem,
)
from valkeyctl.dataplane.directives.catalog import NEWEST, OLDEST, SETTINGS


def test_bounds_are_those_of_the_releases() -> None:
    versions = [version_of(image_of(minor)) for minor in RELEASES]
    assert (versions[0], versions[-1]) == (OLDEST, NEWEST)


@pytest.mark.parametrize("version", [*RELEASES, *RELEASES.values(), "9.1.0", "9.1.10", "8.1.1"])
def test_known_version_is_accepted(version: str) -> None:
    assert version_problem(version) == ""
    assert image_problem(image_of(version)) == ""
    assert catalog_of(image_of(version)).kinds == SETTINGS[".".join(version.split(".")[:2])]


@pytest.mark.parametrize("version", ["9", "7.2", "8.2.0", "9.1.03", "9.02", "latest", "", "v9.1"])
def test_unknown_version_is_rejected(version: str) -> None:
    assert "unknown version" in version_problem(version)


@pytest.mark.parametrize(
    ("image", "version", "label"),
    [
        ("valkey/valkey:9.1.2", (9, 1), "9.1.2"),
        ("valkey/valkey:8.1", (8, 1), "8.1"),
        ("registry.example:5000/a/b-c/valkey:v9.1.2-alpine3.22", (9, 1), "9.1.2"),
        ("valkey/valkey:9.1.2@sha256:" + "a" * 64, (9, 1), "9.1.2"),
        ("valkey/valkey@sha256:" + "a" * 64, None, None),
        ("valkey/valkey:unstable", None, None),
        ("valkey/valkey:10", None, None),
    ],
)
def test_version_is_parsed_from_image_tag(image: str, version: tuple[int, int] | None, label: str | None) -> None:
    assert image_problem(image) == ""
    assert version_of(image) == version
    assert version_label(image) == label


@pytest.mark.parametrize("image", ["", "Valkey:9", "valkey:9 1", "valkey:", "a//b:1", "valkey@sha256:abc", "-a:1"])
def test_invalid_image_reference_is_rejected(image: str) -> None:
    assert "must be an image reference" in image_problem(image)


@pytest.mark.parametrize(
    "image",
    [
        "redis:7-alpine",
        "redis:8.2.1",
        "docker.io/library/redis:latest",
        "mirror.example/bitnami/redis:8.0",
        "redis/redis-stack-server:latest",
        "redis@sha256:" + "a" * 64,
    ],
)
def test_image_of_redis_is_rejected(image: str) -> None:
    assert "an image of Redis" in image_problem(image)


@pytest.mark.parametrize(
    ("image", "is_tested"),
    [
        ("valkey/valkey:9.1.2", False),
        ("docker.io/valkey/valkey:8.0-alpine", False),
        ("valkey/valkey:unstable", True),
        ("valkey/valkey:9.3.2", True),
        ("registry.example/team/redis:9.1.2", True),
        ("redis:5000/valkey:9.1.2", True),
    ],
)
def test_any_image_but_a_supported_release_gets_a_dry_run(image: str, *, is_tested: bool) -> None:
    assert (start_input(ClusterArgs(persistence=False, image=image)) is not None) is is_tested


@pytest.mark.parametrize("image", ["valkey/valkey:unstable", "valkey/valkey:8.2.1"])
def test_unknown_version_accepts_all_known_settings(image: str) -> None:
    assert set(catalog_of(image).kinds) == set[str]().union(*SETTINGS.values())
