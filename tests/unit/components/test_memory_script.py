"""The signal with which `memory.sh` ends the server's child."""

import re
import subprocess
from importlib.resources import files
from pathlib import Path

import pytest

from valkeyctl.agent.server.datadir import AOF_DIRECTORY, TEMPORARY_AOF

CASES = {
    "a snapshot": (("temp-7.rdb",), "USR1"),
    "a rewrite": (("temp-rewriteaof-7.aof",), "KILL"),
    "the first AOF": (("temp-rewriteaof-7.aof", f"{AOF_DIRECTORY}/{TEMPORARY_AOF}"), "USR1"),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_rewrite_of_a_complete_aof_counts_as_a_failure(case: str, tmp_path: Path) -> None:
    names, signal = CASES[case]
    (tmp_path / AOF_DIRECTORY).mkdir()
    for name in names:
        (tmp_path / name).touch()
    source = (files("valkey_components") / "scripts/memory.sh").read_text()
    (function,) = re.findall(r"^end_child\(\) \{.*?^\}", source, re.MULTILINE | re.DOTALL)
    script = f'kill() {{ echo "$2"; }}\n{function}\nend_child'
    variables = {"VALKEY_DATA": str(tmp_path), "run": str(tmp_path), "child": "7"}
    assert subprocess.check_output(["/bin/sh", "-c", script], env=variables, text=True).strip() == signal
