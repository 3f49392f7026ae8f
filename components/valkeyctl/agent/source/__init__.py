"""Continuous replication from a server outside the instance: `standby`, and a `follow` that began before release 0.10.

The agents attach one member, the designated replica, to the source through a relay. The other members replicate that
one. No member is a primary, and neither a Lease nor Sentinels promote one. See ADR 27.
"""
