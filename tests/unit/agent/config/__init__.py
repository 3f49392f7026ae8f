"""Unit tests of `valkeyctl.agent.config`."""
