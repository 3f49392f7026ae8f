"""Importing `valkey_components` leaves the user's process as it was."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import gc, signal, sys, threading
import pulumi, pulumi.dynamic

signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job starts with SIGINT ignored.
sdk = [module for name, module in sys.modules.items() if name.partition(".")[0] == "pulumi"]

def snapshot():
    state = {number.name: signal.getsignal(number) for number in signal.Signals}
    state.update(gc=gc.get_threshold(), threads=threading.active_count())
    for module in (sys, *sdk):
        state.update({f"{module.__name__}.{name}": value for name, value in vars(module).items() if callable(value)})
    return state

before = snapshot()
import valkey_components
after = snapshot()
print([name for name in before if before[name] != after[name]])
"""


def test_import_changes_no_signal_handler_hook_or_sdk_function(tmp_path: Path) -> None:
    executor = tmp_path / "pulumi-language-python-exec"  # The script in which Pulumi runs a program.
    executor.write_text(PROGRAM)
    result = subprocess.run([sys.executable, executor], capture_output=True, text=True, check=True)
    assert result.stdout == "[]\n"
