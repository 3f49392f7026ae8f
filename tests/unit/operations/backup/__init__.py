"""Unit tests of `valkeyctl.operations.steps.backup`."""
