"""Tests of the import cost of `valkey_components`, which every preview pays."""

import subprocess
import sys


def test_components_do_not_import_client_libraries() -> None:
    """Only the providers, which run in a separate process, connect to Valkey and the API server."""
    script = "import sys, valkey_components; print(sorted({'valkey', 'urllib3', 'websocket'} & set(sys.modules)))"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout == "[]\n"
