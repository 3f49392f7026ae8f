"""Observation, planning and execution for a replication group, which is shard 0 of its instance (ADR 13)."""
