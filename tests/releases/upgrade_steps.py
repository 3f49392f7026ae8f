"""The edits of a stack config that the changelog asks for in an upgrade from 0.7 or later, and their reversal."""

import copy
from collections.abc import Mapping
from typing import Any

from valkey_components.args.defaults import with_defaults
from valkeyctl.operations.inputs.agent_image import AGENT_IMAGE, python_problem


def upgraded(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a stack config with the required keys, set to the values that keep its behavior."""
    result = copy.deepcopy(dict(config))
    instances = result["valkey:instances"]
    for spec in (result.get("valkey:defaults") or {}, *instances.values()):
        spec.pop("allowDataLoss", None)
    for name, effective in with_defaults(result.get("valkey:defaults") or {}, instances).items():
        if not effective.get("persistence"):
            instances[name]["persistence"] = False
        if effective.get("backup") and not effective["backup"].get("schedule"):
            instances[name].setdefault("backup", {})["schedule"] = "never"
        if python_problem((effective.get("agent") or {}).get("image", "")):
            instances[name].setdefault("agent", {})["image"] = AGENT_IMAGE
    return result


def downgraded(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a stack config without the values that 0.7 and 0.8 reject. No default may set those keys."""
    result = copy.deepcopy(dict(config))
    for spec in result["valkey:instances"].values():
        if spec.get("persistence") is False:
            del spec["persistence"]
        if (spec.get("backup") or {}).get("schedule") == "never":
            del spec["backup"]["schedule"]
    return result
