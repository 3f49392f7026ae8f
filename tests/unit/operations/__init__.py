"""Unit tests of `valkeyctl.operations`."""
