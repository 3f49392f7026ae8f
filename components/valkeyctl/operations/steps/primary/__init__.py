"""Planned switchovers of a replication group, in each failover mode."""
