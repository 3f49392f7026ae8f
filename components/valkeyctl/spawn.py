"""Child processes that are started without `fork`, and inherit no file descriptor but their standard streams.

Dynamic providers and policy packs are gRPC servers. gRPC's fork handlers restart its threads in the child, where they
can abort the process before `exec`. On macOS, `subprocess` forks unless it may leave all descriptors open, the program
has a path, and the working directory stays. So it starts a launcher in that way, with `posix_spawn`, and the launcher
does the rest before it becomes the program.

The policy pack imports nothing from `valkeyctl`, so each of the two has a copy of this file.
"""

import errno
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

# The listing includes its own descriptor, which is closed by then. Python ignores the two signals, and `exec` would
# pass that on.
_LAUNCHER = """\
import contextlib, os, signal, sys
directory, names, program, *argv = sys.argv[1:]
for descriptor in map(int, os.listdir("/dev/fd")):
    if descriptor > 2:
        with contextlib.suppress(OSError):
            os.close(descriptor)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
try:
    if directory:
        os.chdir(directory)
    os.execve(program, argv, {name: os.environ[name] for name in names.split("=") if name in os.environ})
except OSError as error:
    sys.exit(f"cannot run {program}: {error}")
"""


def start(
    argv: Sequence[str],
    environment: Mapping[str, str],
    *,
    stdin: int,
    stderr: int | IO[bytes],
    directory: Path | None = None,
) -> subprocess.Popen[bytes]:
    """Start a program with exactly this environment, and with a pipe as its stdout. The rest is as for `Popen`.

    Raises FileNotFoundError if the program does not exist. If it cannot be executed, the process prints the cause to
    stderr and exits with 1.
    """
    program = _find(argv[0], environment)
    # Python itself may need this process's variables, such as LD_LIBRARY_PATH, so the launcher gets both sets.
    names = "=".join(environment)
    return subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _LAUNCHER, directory or "", names, program, *argv],
        env={**os.environ, **environment},
        stdin=stdin,
        stdout=subprocess.PIPE,
        stderr=stderr,
        close_fds=False,
    )


def run(
    argv: Sequence[str], environment: Mapping[str, str], *, timeout_s: float, directory: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a program without input, and return its exit code and output.

    Raises as `start`, or kills the program and raises TimeoutError after `timeout_s` seconds.
    """
    with start(argv, environment, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, directory=directory) as process:
        try:
            stdout, stderr = process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"{argv[0]} timed out after {timeout_s:g} s") from None
        finally:
            process.kill()
    return subprocess.CompletedProcess(
        argv, process.returncode, stdout.decode(errors="replace"), stderr.decode(errors="replace")
    )


def _find(program: str, environment: Mapping[str, str]) -> Path:
    """Return the absolute path of a program. A bare name is looked up in the PATH of `environment`."""
    search_path = os.pathsep.join(os.get_exec_path(environment))
    found = program if os.sep in program else shutil.which(program, path=search_path)
    if found is None or not Path(found).exists():
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), program)
    return Path(found).absolute()
