"""The problems that validation reports for an instance spec."""

import json
from typing import Any

from valkey_components.settings import parse


def config_problems(instance: dict[str, Any], defaults: dict[str, Any] | None = None) -> list[str]:
    return parse({"valkey:instances": json.dumps({"a": instance}), "valkey:defaults": json.dumps(defaults or {})})[0]
