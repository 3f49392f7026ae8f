"""The parts of the agent that differ for a replication group (the `replica` and `failover` topologies).

A server starts writable only if the failover mode confirms that it is the primary.
"""
