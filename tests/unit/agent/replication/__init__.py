"""Unit tests of `valkeyctl.agent.replication`."""
