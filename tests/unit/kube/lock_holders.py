"""A lock holder that runs in a process of its own."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from valkeyctl.kube.leases.holder import Holder, parse_holder

ROOT = Path(__file__).resolve().parents[3]
HOLD_FOREVER = """
import sys, tempfile
from valkeyctl.kube.leases.holder import locked_holder
tempfile.tempdir = sys.argv[1]
with locked_holder("up") as holder:
    print(holder.as_json(), flush=True)
    sys.stdin.read()
"""


@contextmanager
def holder_process(folder: Path) -> Iterator[Holder]:
    """Yield a holder in another process, which is killed at the end of the block. It runs with an empty PATH."""
    command = [sys.executable, "-c", HOLD_FOREVER, str(folder)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, env={"PATH": ""}
    ) as process:
        assert process.stdout is not None
        try:
            holder = parse_holder(process.stdout.readline().decode())
            assert holder is not None
            yield holder
        finally:
            process.kill()
