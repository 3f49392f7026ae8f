"""Importing `valkey_components` leaves the user's process as it was, and loads only what a program needs."""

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


def test_program_loads_no_client_and_no_code_of_the_jobs() -> None:
    """Every command would pay for them. A module that only annotates with `Api` or `Command` imports it lazily."""
    code = "import sys, valkey_components.settings; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert "valkey_components.cluster" in loaded
    assert not {"urllib3", "valkey", "valkeyctl.backup.storage"}.intersection(loaded)
