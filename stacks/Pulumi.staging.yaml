# yaml-language-server: $schema=../docs/reference/stack-config.schema.json
# A smaller version of production. Before the first `pulumi up`, pin the Kubernetes context:
#   pulumi config set --stack staging --path valkey:kubernetes.context my-staging
# Also create the Secret `valkey-tls` with a certificate for both instances; see docs/how-to/enable-tls.md.
# CI checks this stack against policies/profiles/staging.json.
config:
  valkey:kubernetes:
    namespace: valkey-staging
  # Defaults for all instances. Each instance can override them.
  valkey:defaults:
    architecture: cluster
    version: "9.1.2"
    shards: 3
    replicas: 1
    networking: {tls: {certificate: {secretName: valkey-tls}}}
    persistence: {size: 1Gi}
    resources:
      requests: {cpu: 100m, memory: 512Mi}
      limits: {memory: 512Mi}
    agent: {image: "python:3.13.9-slim"}
  valkey:instances:
    sessions:
      config: {maxmemory-policy: noeviction}
    # A cache can lose its data, so it has no volumes and evicts the least recently used keys.
    cache:
      persistence: null
      config: {maxmemory-policy: allkeys-lru}
