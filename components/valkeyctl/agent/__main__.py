"""The entry point for `python -m valkeyctl.agent`."""

from valkeyctl.agent.main import main

main()
