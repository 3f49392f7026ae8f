"""The released versions: their commits, and in `<version>.json` samples of what they store and send."""

from pathlib import Path

from valkeyctl.kube.records.compatibility import UPGRADES_FROM

FOLDER = Path(__file__).parent


def commits() -> dict[str, str]:
    """Return the commit of each release by its version, oldest first."""
    lines = (FOLDER / "commits.txt").read_text().splitlines()
    return dict(line.split() for line in lines if line and not line.startswith("#"))


def upgrade_origins() -> tuple[str, str]:
    """Return the oldest release that upgrades in one step, and the last one."""
    return f"{UPGRADES_FROM}.0", commits().popitem()[0]
