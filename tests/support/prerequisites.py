"""What the core tests need from the machine. `make test` runs this module first, to install or report it once."""

import os
import subprocess
import sys

from dev.local.errors import LocalError
from tests.dataplane.servers import NEWEST, binary

#: The prefix of a command that mounts its own /etc/hosts. Without root, that takes a user namespace.
PRIVATE_MOUNTS = ("unshare", "--mount") if os.geteuid() == 0 else ("unshare", "--mount", "--map-root-user")


def check_private_mounts() -> None:
    """Raise LocalError unless this user can mount a file in a mount namespace."""
    command = [*PRIVATE_MOUNTS, "mount", "--bind", "/etc/hosts", "/etc/hosts"]
    try:
        subprocess.run(command, capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise LocalError(
            "cannot give the simulated Pods their own /etc/hosts",
            cause=str(getattr(error, "stderr", error)).strip(),
            fix="use Linux with unprivileged user namespaces, or root; a container must be privileged.\n"
            "`make test-unit` needs neither",
        ) from error


def main() -> None:
    """Check the machine, and install the server unless PATH has it. Exit with the error if either fails."""
    try:
        check_private_mounts()
        binary(NEWEST)
    except LocalError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
