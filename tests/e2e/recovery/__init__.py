"""Faults and drift in a cluster, repaired by the agents or by `pulumi up`."""
