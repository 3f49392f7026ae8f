# yaml-language-server: $schema=../docs/reference/stack-config.schema.json
# Before the first `up`: pin your cluster; name one of its storage classes under `storageClassName`, which volumes keep for
# good, and the same under `classes` in policies/profiles/prod.json; and replace both digests by those that your registry
# shows. These are none: no node can pull them, and `up` says so within seconds.
#   pulumi config set --stack prod --path valkey:kubernetes.context my-prod
#   kubectl get storageclasses
#   docker buildx imagetools inspect valkey/valkey:9.1.2 --format '{{.Manifest.Digest}}'
#   docker buildx imagetools inspect python:3.13.9-slim --format '{{.Manifest.Digest}}'
# And have the Secret `valkey-tls` made, with a certificate for all instances: see docs/how-to/enable-tls.md.
# Judged in CI by policies/profiles/prod.json.
config:
  valkey:kubernetes:
    namespace: valkey-prod
  # What all instances have in common. Each may say otherwise.
  valkey:defaults:
    architecture: cluster
    image: "valkey/valkey:9.1.2@sha256:0000000000000000000000000000000000000000000000000000000000000000"
    shards: 3
    replicas: 2
    # Nothing of an instance is deleted or replaced until an `up` with `protect: false`.
    protect: true
    tls: {secretName: valkey-tls}
    # For nodes of their own write `nodeSelector` and `tolerations`, for a private registry `imagePullSecrets`.
    persistence: {size: 20Gi, storageClassName: standard, reclaimPolicy: Retain}
    resources:
      requests: {cpu: "1", memory: 4Gi}
      limits: {memory: 4Gi}
    agent:
      image: "python:3.13.9-slim@sha256:0000000000000000000000000000000000000000000000000000000000000000"
      log: json
  valkey:instances:
    sessions:
      config: {maxmemory-policy: noeviction}
    # The larger one: twice the shards, twice the disk.
    catalog:
      shards: 6
      config: {maxmemory-policy: noeviction, maxmemory-clients: 5%}
      persistence: {size: 40Gi}
