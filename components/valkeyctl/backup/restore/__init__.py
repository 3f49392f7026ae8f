"""The copy of a backup, an RDB file or a running server into an instance.

Keys arrive as ordinary writes, which works between any topologies and shard counts (ADR 29).
"""
