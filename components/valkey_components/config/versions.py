"""Supported Valkey versions and their images."""

import re
from collections.abc import Iterator

from valkeyctl.dataplane.directives.catalog import NEWEST, OLDEST, Catalog, catalog_of_version
from valkeyctl.operations.inputs.advisories import advisory_warnings

REPOSITORY = "valkey/valkey"
#: Minor version → the release that it selects.
RELEASES = {"8.0": "8.0.14", "8.1": "8.1.13", "9.0": "9.0.9", "9.1": "9.1.5", "9.2": "9.2.2"}
DEFAULT_VERSION = "9.1"
SUPPORTED = f"Valkey {OLDEST[0]}.{OLDEST[1]} to {NEWEST[0]}.{NEWEST[1]}"

_RELEASE = re.compile(r"((?:0|[1-9]\d*)\.(?:0|[1-9]\d*))(?:\.(?:0|[1-9]\d*))?")
_TAG = re.compile(r"v?(\d+)\.(\d+)(?:\.(\d+))?(?:-[\w.-]+)?")
_REFERENCE = re.compile(
    r"(?:[a-z0-9]+(?:[.-][a-z0-9]+)*(?::\d+)?/)?"  # host, with or without a port
    r"[a-z0-9]+(?:[._-]+[a-z0-9]+)*(?:/[a-z0-9]+(?:[._-]+[a-z0-9]+)*)*"
    r"(?P<tag>:\w[\w.-]{0,127})?(?P<digest>@sha256:[0-9a-f]{64})?",
    re.ASCII,
)
#: The start of a reference that container runtimes take for a host instead of a Docker Hub account.
_REGISTRY_HOST = re.compile(r"(?:localhost|[^/]*[.:][^/]*)/")
_OFFICIAL_IMAGE = re.compile(rf"(?:docker\.io/)?{REPOSITORY}:")
# The well-known images of Redis, on Docker Hub or a mirror. Any other image is checked in the dry-run Job.
_REDIS_IMAGE = re.compile(
    r"(?:(?:docker\.io/)?redis|(?:.+/)?(?:library|bitnami|bitnamilegacy)/redis|redis/[^/]+)[:@][^/]+"
)


def reference_problem(image: str, example: str) -> str:
    """Return why `image` is not an image reference with a tag or digest, or "" if it is one.

    `example` is an example reference with a tag, for the message.
    """
    match = _REFERENCE.fullmatch(image)
    if not match:
        return f"must be an image reference, such as {example}"
    if not match["tag"] and not match["digest"]:
        tag = example.rpartition(":")[2]
        return f"must have a tag or digest to pin the version, such as {image}:{tag}"
    return ""


def image_problem(image: str) -> str:
    """Return why `image` is not a usable server image, or "". Only the reference is checked, not the image."""
    if problem := reference_problem(image, f"{REPOSITORY}:{RELEASES[DEFAULT_VERSION]}"):
        return problem
    if _REDIS_IMAGE.fullmatch(image):
        return f"is an image of Redis, not of Valkey; use `version`, or an image such as {image_of(DEFAULT_VERSION)}"
    version = version_of(image)
    if version and version < OLDEST:
        return f"Valkey before {OLDEST[0]}.{OLDEST[1]} is not supported; supported versions: {_describe_versions()}"
    return ""


def version_problem(version: str) -> str:
    """Return why `version` is invalid, or "" for a known or newer minor version ("9.1"), or a release of one.

    Any release is accepted, so that a pinned one stays valid when `RELEASES` is updated.
    """
    match = _RELEASE.fullmatch(version)
    if match and (match[1] in RELEASES or _numbers(match[1]) > NEWEST):
        return ""
    usable_as_image = match and not image_problem(image_of(version))
    instead = f"use `image: {image_of(version)}`" if usable_as_image else "use `image` for others from 8.0 on"
    return f"unknown version; supported versions: {_describe_versions()} ({instead})"


def image_of(version: str) -> str:
    """Return the official image for a minor version or a release."""
    return f"{REPOSITORY}:{RELEASES.get(version, version)}"


def in_registry(image: str, registry: str | None) -> str:
    """Return `image` below the prefix `registry`, unless it names a registry other than Docker Hub. Idempotent.

    An official image such as `python` gets its full path, `library/python`, under which pull-through caches serve it.
    """
    path = image.removeprefix("docker.io/")
    if registry is None or _REGISTRY_HOST.match(path) or image.startswith(f"{registry}/"):
        return image
    return f"{registry}/{path}" if "/" in path else f"{registry}/library/{path}"


def registry_problem(registry: str) -> str:
    """Return why `registry` is not a registry host with an optional path, or ""."""
    image = f"{registry}/{REPOSITORY}"
    is_valid = _REFERENCE.fullmatch(image) and _REGISTRY_HOST.match(image)
    return "" if is_valid else "must be a host with an optional port and path, such as registry.example.com/docker-hub"


def version_of(image: str) -> tuple[int, ...] | None:
    """Return the major and minor version in the image tag, or None if there is no tag or it is not a version."""
    label = version_label(image)
    return _numbers(label)[:2] if label else None


def is_supported_release(image: str) -> bool:
    """Return whether the image is the Valkey project's own, with a supported minor version in its tag."""
    return bool(_OFFICIAL_IMAGE.match(image)) and minor_version_of(image) in RELEASES


def is_newer_than_catalog(image: str) -> bool:
    """Return whether the image tag is a minor version after `NEWEST`. False if the tag has no version."""
    return (version_of(image) or OLDEST) > NEWEST


def is_at_least(image: str, major: int, minor: int) -> bool:
    """Return whether the image tag is the given minor version or a later one. False if the tag has no version."""
    version = version_of(image)
    return version is not None and version >= (major, minor)


def aof_checks_acl(image: str) -> bool:
    """Return whether the server may apply the ACL of `default` to its AOF. A tag of 9.1.2 or later rules it out."""
    return _numbers(version_label(image) or "0") < (9, 1, 2)


def has_reliable_forkless(image: str) -> bool:
    """Return whether the tag is 9.2.2 or later. Earlier forkless saves could crash, or write an unloadable file."""
    return _numbers(version_label(image) or "0") >= (9, 2, 2)


def catalog_of(image: str) -> Catalog:
    """Return the directives that the image's server supports."""
    return catalog_of_version(version_of(image))


def older_minor_versions(image: str) -> tuple[str, ...]:
    """Return the known minor versions that are older than the image's, or none if the tag has no version."""
    version = version_of(image)
    return tuple(minor for minor in RELEASES if version and _numbers(minor) < version)


def version_label(image: str) -> str | None:
    """Return the value of the label `app.kubernetes.io/version`, or None if the image tag has no version."""
    match = _REFERENCE.fullmatch(image)
    tag = _TAG.fullmatch((match["tag"] or "").lstrip(":")) if match else None
    return ".".join(part for part in tag.groups() if part) if tag else None


def image_warnings(*images: str) -> Iterator[str]:
    """Yield a warning for each vulnerable release, and for each untested minor version, in the image tags."""
    # A bundle has patch numbers of its own.
    yield from advisory_warnings(version_label(image) or "" for image in images if "valkey-bundle:" not in image)
    for minor in sorted({minor_version_of(image) for image in images if is_newer_than_catalog(image)}):
        floats = any(version_label(image) == minor and "@" not in image for image in images)
        pin = f". The tag {minor} floats, so Pods may run different releases; pin one, as in {minor}.<patch>"
        advice = pin if floats else ""
        yield f"Valkey {minor} is untested: only {SUPPORTED} are supported{advice}"


def minor_version_of(image: str) -> str:
    """Return the minor version in the image tag, such as "9.1", or "" if the tag has no version."""
    return ".".join(map(str, version_of(image) or ()))


def _numbers(minor: str) -> tuple[int, ...]:
    return tuple(int(part) for part in minor.split("."))


def _describe_versions() -> str:
    return ", ".join(f"{minor} ({RELEASES[minor]})" for minor in sorted(RELEASES, key=_numbers, reverse=True))
