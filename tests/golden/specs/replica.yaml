# A replication group that fails over through the primary Lease.
valkey:instances:
  cache:
    architecture: replica
    replicas: 2
    automaticFailover: {leaseDurationSeconds: 15}
    restart: first
