# A paused cluster on Valkey 8.1: no Pods, but the PVCs remain.
valkey:instances:
  archive:
    architecture: cluster
    replicas: 1
    version: "8.1"
    shards: 1
    allowFewShards: true
    persistence: {size: 1Gi, reclaimPolicy: Delete}
    paused: true
