# A replication group with its own Sentinels, persistence and TLS.
valkey:instances:
  queue:
    architecture: failover
    persistence: {size: 5Gi}
    networking: {tls: {certificate: {secretName: queue-tls}}}
    minReplicasToWrite: 1
    sentinel:
      downAfterMilliseconds: 2000
      scheduling: {nodeSelector: {pool: system}}
