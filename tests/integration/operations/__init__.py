"""Integration tests of `valkeyctl.operations`."""
