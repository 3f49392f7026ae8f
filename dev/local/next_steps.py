"""The last lines of `make up`."""

from collections.abc import Iterable, Mapping
from shlex import quote
from typing import Any

from .images import Image, recipes
from .toolchain.host_tools import version_in


def image_note(images: Iterable[Image]) -> str:
    """Return one line that names the rebuilt Valkey images that are older than their tags, or "" if there are none."""
    tags = {recipe.name: recipe.tag for recipe in recipes.ALL if recipe.repository.endswith("/valkey")}
    older: list[str] = []
    for image in images:
        actual = image.refs[0].rpartition(":")[2]  # The first reference has the version that the image contains.
        if image.name in tags and (version_in(actual) or ()) < (version_in(tags[image.name]) or ()):
            older.append(f"{tags[image.name]} contains {actual}")
    if not older:
        return ""
    return (
        f"The local Valkey images are rebuilt from Debian's older packages ({', '.join(older)}), "
        "so warnings about those versions do not apply to the public images."
    )


def instructions(outputs: Mapping[str, Any], context: str | None) -> str:
    """Return how to reach the instances in the stack outputs, write a key, and go on. `context` is the user's."""
    selection = "" if context is None else f" CONTEXT={quote(context)}"
    addresses: list[str] = []
    commands: list[str] = []
    for name, instance in sorted(outputs.items()):
        uri = instance["endpoints"]["uri"]
        addresses.append(f"Pods reach {name} at {uri}, with the password in Secret {instance['secretName']}.")
        commands.append(f"  valkeyctl connect {name} --namespace {instance['namespace']} -- SET greeting hello")
    lines = [
        "",
        *addresses,
        "",
        "Write a key:",
        f'  eval "$(make -s env{selection})"',
        *commands,
        "",
        "Next, change stacks/Pulumi.local.yaml and run `pulumi up`, or follow docs/tutorial.md.",
        f"To remove the deployment, run `make down{selection}`.",
    ]
    return "\n".join(lines)
