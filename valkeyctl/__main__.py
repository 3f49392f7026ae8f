"""`python -m valkeyctl`."""

import errno
import os
import sys

from valkeyctl.cli.main import app


def main() -> None:
    """Runs the command line. Where its output can't be written, it says so and exits with 2: nothing was told."""
    try:
        try:
            app(prog_name="valkeyctl")
        finally:
            # Unlike `sys.stdout.flush()`, it doesn't mind that there is no output (`>&-`).
            print(end="", flush=True)  # noqa: T201 - writes nothing
    except OSError as error:
        # Python would try to write the rest once more at its end, and complain.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        # A reader that has seen enough (`| head`) needn't be told.
        if error.errno != errno.EPIPE:
            sys.stderr.write(f"error: the output can't be written: {error.strerror}\n")
        raise SystemExit(2) from None


if __name__ == "__main__":
    main()
