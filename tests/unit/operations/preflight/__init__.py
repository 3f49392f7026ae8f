"""Unit tests of `valkeyctl.operations.check`."""
