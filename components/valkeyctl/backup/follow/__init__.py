"""The copy of a running source that keeps up with its writes, and the check that ends it (ADR 36).

The source reports the name of each key that changes, and the Job copies that key again or deletes it. No command is
replayed, so the source and the instance may have any topology and number of shards.
"""
