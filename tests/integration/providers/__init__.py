"""Integration tests of `valkeyctl.providers`."""
