"""Unit tests of `valkeyctl.agent.failover.cluster`."""
