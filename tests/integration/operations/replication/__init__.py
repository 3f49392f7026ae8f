"""Integration tests of `valkeyctl.operations.replication`."""
