"""Unit tests of `valkeyctl.agent.failover.lease`."""
