"""Unit tests of `valkeyctl.operations.replication`."""
