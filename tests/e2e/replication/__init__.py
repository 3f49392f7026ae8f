"""Changes and faults in the `replica` and `failover` topologies."""
