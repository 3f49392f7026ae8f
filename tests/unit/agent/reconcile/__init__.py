"""Unit tests of `valkeyctl.agent.reconcile`."""
