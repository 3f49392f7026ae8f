"""The check of the Python version, for an editable install whose checkout has become newer than its environment."""

import sys

_REQUIRED = (3, 15)


def require_supported_python() -> None:
    """Raise RuntimeError if this Python is too old. Call it before importing code that such a Python cannot parse."""
    if sys.version_info >= _REQUIRED:
        return
    sys.tracebacklimit = 0  # Pulumi prints the traceback of any error that occurs while it loads a provider.
    raise RuntimeError(
        "valkey-pulumi requires Python 3.15 or later\n"
        f"  cause: {sys.executable} is Python {sys.version.split()[0]}\n"
        "  fix:   Create and activate a new environment, as docs/how-to/upgrade.md#upgrade-this-project describes."
    )
