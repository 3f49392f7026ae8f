# A cache with one Deployment per member.
valkey:instances:
  cache:
    architecture: cluster
    workloadType: Deployment
    shards: 1
    allowFewShards: true
