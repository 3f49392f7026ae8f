"""The Python that `agent.image` must have, and what an image reference reveals about it. Pure."""

import re

#: A stock Python image; the agent bundle contains all dependencies. A new tag replaces every server Pod.
AGENT_IMAGE = "python:3.15.2-slim"
MIN_PYTHON = (3, 15)
REQUIREMENT = f"must have Python {MIN_PYTHON[0]}.{MIN_PYTHON[1]} or later"
REMEDY = f'write `agent: {{image: "{AGENT_IMAGE}"}}`, with its digest or your mirror if you use one'

# Docker Hub's `python`, or a copy of it in another registry.
_PYTHON_IMAGE = re.compile(r"(?:.+/)?python:(?P<major>3)\.(?P<minor>\d+)(?:[.-][\w.-]+)?(?:@.+)?")


def _tagged_version(image: str) -> tuple[int, int] | None:
    match = _PYTHON_IMAGE.fullmatch(image)
    return (int(match["major"]), int(match["minor"])) if match else None


def python_problem(image: str) -> str:
    """Return the problem of an image whose tag names an older Python, with the correction, or ""."""
    version = _tagged_version(image)
    return f"{REQUIREMENT}; {REMEDY}" if version and version < MIN_PYTHON else ""


def needs_dry_run(image: str) -> bool:
    """Return whether only a run of the image shows its Python. With a digest, the container runtime ignores the tag."""
    return "@" in image or _tagged_version(image) is None
