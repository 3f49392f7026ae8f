# One server with a volume, filled from an RDB file.
valkey:instances:
  scratch:
    architecture: replica
    replicas: 0
    persistence: {size: 1Gi}
    bootstrap:
      rdb: {file: dump.rdb, s3: {bucket: imports, credentialsSecret: {name: import-credentials}}}
