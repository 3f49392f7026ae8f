"""The parts of an operation that differ between a cluster and a replication group."""
