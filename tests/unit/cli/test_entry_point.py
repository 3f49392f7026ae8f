"""The error handling of `python -m valkeyctl`."""

from __future__ import annotations

import subprocess
import sys


def test_unrelated_os_error_is_not_reported_as_output_error() -> None:
    script = (
        "import valkeyctl.__main__ as entry\n"
        "entry.app = lambda **_: (print('partial output'), open('/no/such/file'))\n"
        "entry.main()"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (2, "partial output\n")
    assert "/no/such/file" in result.stderr
    assert "output" not in result.stderr
