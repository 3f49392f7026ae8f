"""The edits of a stack config that the changelog asks for in an upgrade from 0.7 or later, and their reversal."""

import copy
import json
from collections.abc import Mapping
from typing import Any

from pydantic import ValidationError

from valkey_components.args.defaults import with_defaults
from valkey_components.args.users import User
from valkeyctl.operations.inputs.agent_image import AGENT_IMAGE, python_problem

ALLOCATES_NODE_PORTS = "allocateLoadBalancerNodePorts"
COORDINATOR = "search.use-coordinator"


def upgraded(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a stack config with the required keys, set to the values that keep its behavior."""
    result = copy.deepcopy(dict(config))
    instances = result["valkey:instances"]
    for spec in (result.get("valkey:defaults") or {}, *instances.values()):
        spec.pop("allowDataLoss", None)
    for name, effective in with_defaults(result.get("valkey:defaults") or {}, instances).items():
        if not effective.get("persistence"):
            instances[name]["persistence"] = False
        settings = effective.get("config") or {}
        if effective.get("persistence") and settings.get("appendonly") in (False, "no") and settings.get("save") == "":
            instances[name].setdefault("config", {})["save"] = "3600 1 300 100 60 10000"
        if effective.get("backup") and not effective["backup"].get("schedule"):
            instances[name].setdefault("backup", {})["schedule"] = "never"
        if python_problem((effective.get("agent") or {}).get("image", "")):
            instances[name].setdefault("agent", {})["image"] = AGENT_IMAGE
        _keep_exposure(instances[name], effective)
        _keep_search_per_shard(instances[name], effective)
        _keep_rules_of_default(instances[name], effective)
    return result


def _keep_exposure(spec: dict[str, Any], effective: Mapping[str, Any]) -> None:
    networking = effective.get("networking") or {}
    access = networking.get("access") or {}
    has_node_ports = access.get("type") == "NodePort" or access.get("ports") or access.get(ALLOCATES_NODE_PORTS)
    if has_node_ports and not networking.get("tls"):
        spec.setdefault("networking", {}).setdefault("access", {})["privateNodes"] = True


def _keep_search_per_shard(spec: dict[str, Any], effective: Mapping[str, Any]) -> None:
    search = [module for module in effective.get("modules") or () if module["path"].endswith("/libsearch.so")]
    is_decided = COORDINATOR in (effective.get("config") or {}) or "--use-coordinator" in str(search)
    if search and effective["architecture"] == "cluster" and not is_decided:
        spec.setdefault("config", {})[COORDINATOR] = "no"


def _keep_rules_of_default(spec: dict[str, Any], effective: Mapping[str, Any]) -> None:
    """Apply the last line that the refusal of `permissions` offers, as a user would."""
    for index, user in enumerate(effective.get("users") or ()):
        try:
            User.model_validate(user)
        except ValidationError as error:
            _, _, permissions = error.errors()[0]["msg"].rpartition("permissions: ")
            spec.setdefault("users", copy.deepcopy(effective["users"]))[index]["permissions"] = json.loads(permissions)


def downgraded(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a stack config without the values that 0.7 and 0.8 reject. No default may set those keys."""
    result = copy.deepcopy(dict(config))
    for spec in result["valkey:instances"].values():
        if spec.get("persistence") is False:
            del spec["persistence"]
        if (spec.get("backup") or {}).get("schedule") == "never":
            del spec["backup"]["schedule"]
        ((spec.get("networking") or {}).get("access") or {}).pop("privateNodes", None)
    return result
