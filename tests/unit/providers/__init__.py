"""Unit tests of `valkeyctl.providers`."""
