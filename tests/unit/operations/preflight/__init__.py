"""Unit tests of `valkeyctl.operations.preflight`."""
