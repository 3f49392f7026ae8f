"""A reader for the example stack files."""

from pathlib import Path
from typing import Any

import yaml

CHECKOUT = Path(__file__).parents[3]

Config = dict[str, Any]


def config_of(environment: str) -> Config:
    """Return the `config` section of the environment's stack file."""
    return yaml.safe_load((CHECKOUT / "stacks" / f"Pulumi.{environment}.yaml").read_text())["config"]
