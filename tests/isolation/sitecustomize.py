"""Removal of the editable checkout from `sys.path`, in each Python process that has this folder on PYTHONPATH."""

import sys
from pathlib import Path

SOURCE_ROOT = Path(__file__).resolve().parents[2] / "components"

sys.path[:] = [entry for entry in sys.path if Path(entry).resolve() != SOURCE_ROOT]
