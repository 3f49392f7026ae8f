"""Unit tests of `valkeyctl.agent.failover.sentinel`."""
