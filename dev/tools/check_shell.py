"""A check of every shell script in the checkout with ShellCheck, which is installed from Debian if it is missing."""

import re
import subprocess
import sys
from pathlib import Path

from dev.local import packages
from dev.local.errors import LocalError
from dev.local.progress import Progress

CHECKOUT = Path(__file__).parents[2]
SHELLCHECK = packages.Requirement("shellcheck", ("shellcheck",))
SHEBANG = re.compile(rb"#!.*\b(ba|da)?sh\b")


def shell_scripts(checkout: Path) -> list[str]:
    """Return the relative paths of the shell scripts that Git does not ignore, including uncommitted ones."""
    # Root may run the check in a checkout that another user owns.
    git = ["git", "-c", f"safe.directory={checkout}"]
    command = [*git, "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=checkout, text=True).split("\0")
    return sorted(name for name in names if _is_shell_script(checkout / name))


def _is_shell_script(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return path.suffix == ".sh" or SHEBANG.match(file.readline()) is not None


def main() -> None:
    """Print ShellCheck's findings, and exit with its status."""
    try:
        packages.ensure(Progress(), [SHELLCHECK])
    except LocalError as error:
        sys.exit(f"error: {error}")
    command = ["shellcheck", "--external-sources", "--source-path=SCRIPTDIR", *shell_scripts(CHECKOUT)]
    sys.exit(subprocess.call(command, cwd=CHECKOUT))


if __name__ == "__main__":
    main()
