# yaml-language-server: $schema=../docs/reference/stack-config.schema.json
# As production, smaller. Pin your cluster before the first `up`:
#   pulumi config set --stack staging --path valkey:kubernetes.context my-staging
# And have the Secret `valkey-tls` made, with a certificate for both instances: see docs/how-to/enable-tls.md.
# Judged in CI by policies/profiles/staging.json.
config:
  valkey:kubernetes:
    namespace: valkey-staging
  # What all instances have in common. Each may say otherwise.
  valkey:defaults:
    architecture: cluster
    version: "9.1.2"
    shards: 3
    replicas: 1
    tls: {secretName: valkey-tls}
    persistence: {size: 1Gi}
    resources:
      requests: {cpu: 100m, memory: 512Mi}
      limits: {memory: 512Mi}
    agent: {image: "python:3.13.9-slim"}
  valkey:instances:
    sessions:
      config: {maxmemory-policy: noeviction}
    # A cache may lose its data: in memory, the least recently used key goes first.
    cache:
      persistence: null
      config: {maxmemory-policy: allkeys-lru}
