# A cache with one Deployment per member.
valkey:instances:
  cache:
    architecture: cluster
    replicas: 1
    workloadType: Deployment
    shards: 1
    allowFewShards: true
