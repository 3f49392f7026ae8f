"""The `__main__.py` of a bundle: `agent.pyz` runs `valkeyctl.agent`, and `backup.pyz` runs `valkeyctl.backup`."""

import sys
from importlib import import_module
from pathlib import Path

if __name__ == "__main__":
    import_module(f"valkeyctl.{Path(sys.path[0]).stem}.main").main()
