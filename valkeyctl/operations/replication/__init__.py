"""The operations that `pulumi up` performs on a replication group (the `replica` and `failover` topologies)."""
