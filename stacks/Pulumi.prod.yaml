# yaml-language-server: $schema=../docs/reference/stack-config.schema.json
# Before the first `pulumi up`:
# 1. Pin the Kubernetes context.
#      pulumi config set --stack prod --path valkey:kubernetes.context my-prod
# 2. Set `storageClassName`, and list it under `classes` in policies/profiles/prod.json. To change it later, see
#    docs/how-to/change-volumes.md.
#      kubectl get storageclasses
# 3. Replace the image digests. They are placeholders that cannot be pulled.
#      docker buildx imagetools inspect valkey/valkey:9.1.5 --format '{{.Manifest.Digest}}'
#      docker buildx imagetools inspect python:3.15.2-slim --format '{{.Manifest.Digest}}'
#      docker buildx imagetools inspect oliver006/redis_exporter:v1.99.0 --format '{{.Manifest.Digest}}'
#      docker buildx imagetools inspect rclone/rclone:1.76.1 --format '{{.Manifest.Digest}}'
# 4. List the namespaces or Pods of your applications under `networking.policy.clients`, and of Prometheus under `scrapers`.
# 5. Set the bucket for `backup`, and create the Secret with its access key; see docs/how-to/back-up.md.
# 6. Grant the deployer the cluster-wide permissions for `agent.admissionPolicy`; see docs/how-to/grant-permissions.md.
# 7. Choose `architecture`; see docs/how-to/choose-a-topology.md. Unless you need a cluster, set `replica` and remove `shards`.
# `make policy STACK=prod` and the workflows in examples/ci check this stack against policies/profiles/prod.json.
config:
  valkey:kubernetes:
    namespace: valkey-prod
  # Defaults for all instances. Each instance can override them.
  valkey:defaults:
    architecture: cluster
    image: "valkey/valkey:9.1.5@sha256:0000000000000000000000000000000000000000000000000000000000000000"
    shards: 3
    replicas: 2
    # Give a `replica` or `failover` instance `minReplicasToWrite: 1` if it should reject writes that no replica
    # receives, as in a bulk load that outruns both; see docs/how-to/connect.md.
    # For a cluster, that is `config.min-replicas-to-write`.
    # Pulumi refuses to delete or replace an instance's resources until you apply `protect: false`.
    protect: true
    # No application can erase the data with one command. An instance with its own `users` must repeat this entry.
    users: [{name: default, commands: {deny: [flushall, flushdb]}}]
    # A new image or module must run for five minutes before any shard loses its last old Pod.
    rollout: {minReadySeconds: 300}
    networking:
      # Each instance gets a CA of its own. For cert-manager or your own CA, see docs/how-to/enable-tls.md.
      tls: {certificate: {generate: true}}
      policy:
        # Only Pods in the applications' namespace may connect.
        clients:
          - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: apps}}
        # Only Pods in the namespace of Prometheus may read the metrics.
        scrapers:
          - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
    # Needs three Kubernetes nodes with zone labels. Add `nodeSelector` and `tolerations` for dedicated nodes.
    scheduling:
      node:
        spread: {shard: {mode: Required}, primaries: {mode: Preferred}}
      zone:
        spread: {shard: {mode: Required}, primaries: {mode: Preferred}}
    # Set `imagePullSecrets` for a private registry.
    persistence: {size: 20Gi, storageClassName: standard, reclaimPolicy: Retain}
    resources:
      requests: {cpu: "1", memory: 4Gi}
      limits: {memory: 4Gi}
    agent:
      image: "python:3.15.2-slim@sha256:0000000000000000000000000000000000000000000000000000000000000000"
      log: json
      # Keeps a compromised agent from changing other Services and workloads. Needs Kubernetes 1.30.
      admissionPolicy: true
    exporter:
      image: "oliver006/redis_exporter:v1.99.0@sha256:0000000000000000000000000000000000000000000000000000000000000000"
    # Each instance is stored under <namespace>/<instance> in the bucket.
    backup:
      schedule: "0 3 * * *"
      retention: {count: 14, weekly: 8}
      verify: {schedule: "0 5 * * 0"}
      destination:
        s3: {bucket: my-valkey-backups, region: eu-west-1, credentialsSecret: {name: backup-credentials}}
      rcloneImage: "rclone/rclone:1.76.1@sha256:0000000000000000000000000000000000000000000000000000000000000000"
    # With the Prometheus Operator, add `monitoring`; see docs/how-to/monitor.md.
  valkey:instances:
    sessions:
      config: {maxmemory-policy: noeviction}
    # A larger instance, with twice the shards and twice the volume size.
    catalog:
      shards: 6
      config: {maxmemory-policy: noeviction, maxmemory-clients: 5%}
      persistence: {size: 40Gi}
