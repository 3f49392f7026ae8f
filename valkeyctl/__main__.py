"""Entry point of `python -m valkeyctl`."""

import errno
import os
import sys

from valkeyctl.cli.main import app


def main() -> None:
    """Run the CLI. Exit with status 2 on an OSError, such as when the output cannot be written."""
    try:
        try:
            app(prog_name="valkeyctl")
        finally:
            # Unlike `sys.stdout.flush()`, this also works if standard output is closed (`>&-`).
            print(end="", flush=True)  # noqa: T201 - writes nothing
    except OSError as error:
        # Otherwise Python flushes the remaining output again at exit, and prints another error.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        # A closed pipe, as with `| head`, needs no message.
        if error.errno != errno.EPIPE:
            sys.stderr.write(f"error: the output can't be written: {error.strerror}\n")
        raise SystemExit(2) from None


if __name__ == "__main__":
    main()
