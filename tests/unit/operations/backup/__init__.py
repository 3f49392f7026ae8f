"""Unit tests of `valkeyctl.operations.backup`."""
