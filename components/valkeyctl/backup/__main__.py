"""The entry point for `python -m valkeyctl.backup`."""

from valkeyctl.backup.main import main

main()
