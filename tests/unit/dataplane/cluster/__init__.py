"""Unit tests of `valkeyctl.dataplane.cluster`."""
