# One server with a volume.
valkey:instances:
  scratch:
    architecture: replica
    replicas: 0
    persistence: {size: 1Gi}
