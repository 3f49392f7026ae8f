"""What `pulumi up` does to a replication group (the `replica` and `failover` topologies)."""
