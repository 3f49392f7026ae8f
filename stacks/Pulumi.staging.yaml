# yaml-language-server: $schema=../docs/reference/stack-config.schema.json
# A smaller version of production. Before the first `pulumi up`, pin the Kubernetes context:
#   pulumi config set --stack staging --path valkey:kubernetes.context my-staging
# Also list your applications under `clients`.
# `make policy STACK=staging` and the workflows in examples/ci check this stack against policies/profiles/staging.json.
config:
  valkey:kubernetes:
    namespace: valkey-staging
  # Defaults for all instances. Each instance can override them.
  valkey:defaults:
    architecture: cluster
    version: "9.1.5"
    shards: 3
    replicas: 1
    networking:
      tls: {certificate: {generate: true}}
      policy:
        # Only Pods in the applications' namespace may connect.
        clients:
          - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: apps}}
        # Only Pods in the namespace of Prometheus may read the metrics.
        scrapers:
          - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
    persistence: {size: 2Gi}
    resources:
      requests: {cpu: 100m, memory: 512Mi}
      limits: {memory: 512Mi}
  valkey:instances:
    sessions:
      config: {maxmemory-policy: noeviction}
    # A cache can lose its data, so it has no volumes and evicts the least recently used keys.
    cache:
      persistence: false
      config: {maxmemory-policy: allkeys-lru}
