"""A reader for the example stack files."""

from pathlib import Path
from typing import Any

import yaml

CHECKOUT = Path(__file__).parents[3]

Config = dict[str, Any]


def config_of(environment: str) -> Config:
    """Return the `config` section of the environment's stack file."""
    return yaml.safe_load((CHECKOUT / "stacks" / f"Pulumi.{environment}.yaml").read_text())["config"]


def monitoring_example(language: str) -> Config:
    """Return the guide's example for a monitoring vendor: the spec for `yaml`, or the profile for `json`."""
    section = (CHECKOUT / "docs/how-to/monitor.md").read_text().partition("## Connect a monitoring vendor")[2]
    return yaml.safe_load(section.partition(f"```{language}\n")[2].partition("```")[0])
