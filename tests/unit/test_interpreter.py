"""An editable install follows `git checkout`, so the code can run in an environment that is too old for it."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

COMPONENTS = Path(__file__).parents[2] / "components"
OLDER = "import sys, pulumi; sys.version_info = (3, 11, 2)"
#: Pulumi refreshes the state before it runs the program, and reports `traceback.format_exc()` if a provider fails.
REFRESH = """
import traceback
try:
    import valkeyctl.providers.preflight
except Exception:
    sys.exit(traceback.format_exc())
"""


@pytest.mark.parametrize(
    "code", ["import valkeyctl.__main__", "import valkey_components", REFRESH], ids=["valkeyctl", "library", "refresh"]
)
def test_an_older_python_is_refused_without_a_traceback(code: str) -> None:
    result = subprocess.run([sys.executable, "-c", f"{OLDER}\n{code}"], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert "requires Python 3.15 or later" in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.parametrize(
    "path",
    [
        "valkey_components/__init__.py",
        "valkeyctl/__main__.py",
        "valkeyctl/cli/__init__.py",
        "valkeyctl/interpreter.py",
        "valkeyctl/providers/__init__.py",
    ],
)
def test_an_older_python_can_parse_the_code_up_to_the_check(path: str) -> None:
    assert ast.parse((COMPONENTS / path).read_text(), feature_version=(3, 11)).body
