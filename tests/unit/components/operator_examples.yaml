# Every YAML example of the ValkeyCluster reference of valkey-operator (August 2026), unchanged, as one document each.
# They are the inputs of test_operator_examples.py. Do not edit them to make a test pass.
--- # config
config:
  io-threads: 4
  maxmemory-policy: noeviction
--- # containers
containers:
  - name: server
    env:
      - name: MY_VAR
        value: "example"
  - name: my-sidecar
    image: busybox:latest
    command: ["sh", "-c", "sleep infinity"]
--- # exporter
exporter:
  enabled: true   # default
  image: oliver006/redis_exporter:v1.80.0
  args: # optional command-line flags for exporter
    - -ping-on-connect
  resources:
    requests:
      memory: "64Mi"
      cpu: "50m"
--- # exporter-disabled
exporter:
  enabled: false
--- # persistence
persistence:
  size: 10Gi
  storageClassName: gp3
  reclaimPolicy: Retain
--- # pod-disruption-budget
podDisruptionBudget:
  mode: Cluster  # default
--- # grace-period
terminationGracePeriodSeconds: 60
--- # private-registry
image: registry.example.com/valkey/valkey:9.0.0
imagePullSecrets:
  - name: registrycredential
--- # scheduling
scheduling:
  tolerations:
    - key: "dedicated"
      operator: "Equal"
      value: "valkey"
      effect: "NoSchedule"
  nodeSelector:
    kubernetes.io/arch: amd64
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/name: valkey
          topologyKey: kubernetes.io/hostname
  priorityClassName: high-priority
--- # topology-spread-constraints
scheduling:
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.example.com/rack   # a custom node label; neither node.spread nor zone.spread covers it
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          valkey.io/cluster: my-cluster
--- # node-spread
scheduling:
  node:
    spread:
      shard:
        mode: Preferred
      primaries:
        mode: Disabled
      pods:
        mode: Disabled
--- # zone-spread
scheduling:
  zone:
    spread:
      shard:
        mode: Preferred
--- # tls
networking:
  tls:
    certificate:
      secretName: valkey-tls
--- # users
users:
  - name: alice
    passwordSecret:
      name: my-users-secret
      keys: [alicepw]
    commands:
      allow: ["@read", "@write", "@connection"]
      deny: ["@admin", "@dangerous"]
    keys:
      readWrite: ["app:*"]
      readOnly: ["shared:*"]
    channels:
      patterns: ["notifications:*"]
  - name: bob
    nopass: true
    permissions: "+@all ~* &*"
--- # workload-type
workloadType: StatefulSet  # default
