"""Unit tests of `valkeyctl.cli`."""
