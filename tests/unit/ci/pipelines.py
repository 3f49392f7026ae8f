"""The example CI pipelines, and the commands that they run."""

from pathlib import Path
from typing import Any

import yaml

CHECKOUT = Path(__file__).parents[3]
GITHUB = CHECKOUT / "examples" / "ci" / "github-actions.yml"
GITLAB = CHECKOUT / "examples" / "ci" / "gitlab-ci.yml"
PREVIEW = (
    'pulumi preview --stack "$STACK" --non-interactive '
    '--policy-pack policies --policy-pack-config "policies/profiles/$STACK.json"'
)
#: The commands that both examples must run, by job.
COMMANDS = {
    "preview": f"set -o pipefail; {PREVIEW} 2>&1 | tee preview.log",
    "up": 'pulumi up --stack "$STACK" --yes --non-interactive '
    '--policy-pack policies --policy-pack-config "policies/profiles/$STACK.json"',
    "drift": 'pulumi preview --stack "$STACK" --expect-no-changes --non-interactive\n'
    'pulumi refresh --stack "$STACK" --preview-only --expect-no-changes --non-interactive',
}


def github_commands() -> dict[str, str]:
    """Return the `run` script of each step whose name is in COMMANDS."""
    jobs: dict[str, Any] = yaml.safe_load(GITHUB.read_text())["jobs"]
    steps = [step for job in jobs.values() for step in job["steps"]]
    return {step["name"]: step["run"].strip() for step in steps if step.get("name") in COMMANDS}


def gitlab_commands() -> dict[str, str]:
    jobs: dict[str, Any] = yaml.safe_load(GITLAB.read_text())
    names = {"preview": ".preview", "up": ".up", "drift": "drift"}
    return {name: "\n".join(jobs[job]["script"]) for name, job in names.items()}
