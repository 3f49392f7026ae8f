# A replication group with its own Sentinels, persistence and TLS.
valkey:instances:
  queue:
    architecture: failover
    persistence: {size: 5Gi}
    networking:
      tls: {certificate: {issuerRef: {name: internal-ca, kind: ClusterIssuer}}, clientAuth: required}
      policy: {clients: [{namespaceSelector: {}, podSelector: {matchLabels: {app: worker}}}], egress: true}
      clusterDomain: cluster.local
    bootstrap:
      source: {host: redis.legacy.svc, port: 6380, passwordSecret: {name: legacy}, tls: {caSecret: {name: legacy-ca}}}
    labels: {team: payments}
    annotations: {example.com/owner: payments}
    allowDowntime: true
    minReplicasToWrite: 1
    sentinel:
      primaryName: redis-master
      downAfterMilliseconds: 2000
      scheduling: {nodeSelector: {pool: system}}
    monitoring: {podMonitor: true, prometheusRule: true, grafanaDashboard: true, labels: {release: prometheus}}
