"""Continuous replication from a server outside the instance: `bootstrap.source` with `follow: true`.

The agent of the first member relays replication between its server and the source. The other members replicate the
first. No member is a primary and the primary Lease has no holder, so there is no failover. See ADR 0027.
"""
