"""Integration tests of `valkeyctl.cli`."""
