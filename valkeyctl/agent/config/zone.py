"""The zones that the agent knows without an API request: from its Pod's label, and from the mounted status (ADR 17)."""

from __future__ import annotations

import json
import re

from valkeyctl.agent.env import Environment
from valkeyctl.dataplane.settings import ZONE_DIRECTIVE, ZONE_MIN_VERSION
from valkeyctl.kube.labels import ZONES_KEY

_LABEL_VALUE = re.compile(r"[\w.-]{1,63}", re.ASCII)


def read_mounted_zones(environment: Environment) -> dict[str, str]:
    """Return `InstanceStatus.zones`, which may be a minute old, or {} if it is missing or invalid."""
    try:
        zones = dict(json.loads(environment.desired_state_file.with_name(ZONES_KEY).read_text()))
    except (OSError, ValueError, TypeError, RecursionError):
        return {}
    # Every agent can write the status, and must not be able to add directives to the valkey.conf of another member.
    return {node: zone for node, zone in zones.items() if isinstance(zone, str) and _LABEL_VALUE.fullmatch(zone)}


def zone_settings(environment: Environment) -> dict[str, str]:
    """Return the directive with the local server's zone, or {} if the zone is unknown or the server is too old."""
    if environment.server_version < ZONE_MIN_VERSION:
        return {}
    zone = environment.endpoint.with_zone(read_mounted_zones(environment)).zone
    return {ZONE_DIRECTIVE: zone} if zone else {}
