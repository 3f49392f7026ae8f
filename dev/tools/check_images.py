"""A check that every pinned image exists and is the newest patch release: `python -m dev.tools.check_images`.

It needs `skopeo` and access to the registries. `.github/workflows/images.yml` runs it once a week.
"""

import json
import re
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path

from valkey_components.args.instance import EXPORTER_IMAGE
from valkey_components.args.jobs.backup import RCLONE_IMAGE
from valkey_components.config.versions import RELEASES, image_of
from valkeyctl.operations.inputs.agent_image import AGENT_IMAGE

_STACKS = Path(__file__).parents[2] / "stacks"
_IMAGE_IN_STACK = re.compile(r'[iI]mage: "([^"@]+)')
#: The parts of a tag before and after its patch number, as in `v1.86.0` or `3.13.9-slim`.
_TAG = re.compile(r"(v?\d+\.\d+\.)\d+(.*)")
_TIMEOUT_S = 120


def pinned_images() -> list[str]:
    """Return the default images and those of the stacks, without digests."""
    in_stacks = (image for path in _STACKS.glob("*.yaml") for image in _IMAGE_IN_STACK.findall(path.read_text()))
    return sorted({*map(image_of, RELEASES), AGENT_IMAGE, EXPORTER_IMAGE, RCLONE_IMAGE, *in_stacks})


def published_tags(repository: str) -> list[str]:
    """Return all tags of a repository. Exits with an error if they cannot be listed."""
    command = ["skopeo", "list-tags", "--retry-times=3", f"docker://{repository}"]
    try:
        return json.loads(subprocess.check_output(command, timeout=_TIMEOUT_S))["Tags"]
    except (OSError, subprocess.SubprocessError) as error:
        raise SystemExit(
            f"error: cannot list the tags of {repository}\n"
            f"  cause: {error}\n"
            "  fix:   install skopeo, and check that the registry is reachable"
        ) from error


def tag_problem(tag: str, published: Collection[str]) -> str:
    """Return why `tag` should not be pinned, or "". Only tags of the same minor version and variant are compared."""
    if tag not in published:
        return "the tag does not exist"
    if not (parts := _TAG.fullmatch(tag)):
        return ""
    same_variant = re.compile(rf"{re.escape(parts[1])}(\d+){re.escape(parts[2])}")
    newest = max(filter(None, map(same_variant.fullmatch, published)), key=lambda match: int(match[1]))[0]
    return "" if newest == tag else f"{newest} is newer"


def main() -> None:
    """Print one line for each pinned image. Read-only. Exits with an error if one is missing or outdated."""
    images = [image.rsplit(":", 1) for image in pinned_images()]
    published = {repository: published_tags(repository) for repository in dict(images)}
    problems = {f"{repository}:{tag}": tag_problem(tag, published[repository]) for repository, tag in images}
    sys.stdout.writelines(f"{image}: {problem or 'current'}\n" for image, problem in problems.items())
    if any(problems.values()):
        raise SystemExit('error: update the images above; see "Update a pinned image" in CONTRIBUTING.md')


if __name__ == "__main__":
    main()
