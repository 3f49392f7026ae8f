"""Entry point of the `valkeyctl` command and of `python -m valkeyctl`."""

import atexit
import errno
import gc
import os
import sys

from valkeyctl.cli.main import app

_WRITE_ERRORS = (errno.EPIPE, errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF)
#: Imports are much of a command's time, and create no garbage. The default would collect it after 2,000 objects.
_GC_THRESHOLD = 200_000


def main() -> None:
    """Run the CLI. Exit with status 2 on an OSError, because `--exit-code` reserves 1 for an unhealthy instance."""
    gc.set_threshold(_GC_THRESHOLD)
    atexit.register(gc.freeze)  # Otherwise Python collects every class and module before it exits.
    try:
        try:
            app(prog_name="valkeyctl")
        finally:
            # Unlike `sys.stdout.flush()`, this also works if standard output is closed (`>&-`).
            print(end="", flush=True)  # noqa: T201 - writes nothing
    except OSError as error:
        if error.errno in _WRITE_ERRORS and error.filename is None:
            _handle_output_error(error)
        else:
            sys.stderr.write(f"error: {error}\n")
        raise SystemExit(2) from None


def _handle_output_error(error: OSError) -> None:
    # Otherwise Python flushes the remaining output again at exit, and prints another error.
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    # A closed pipe, as with `| head`, needs no message.
    if error.errno != errno.EPIPE:
        sys.stderr.write(f"error: cannot write to standard output: {error.strerror}\n")


if __name__ == "__main__":
    main()
