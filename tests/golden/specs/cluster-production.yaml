# A cluster with persistence, TLS, a user-provided password and every scheduling key.
valkey:kubernetes:
  namespace: shop
valkey:instances:
  catalog:
    architecture: cluster
    shards: 1
    allowFewShards: true
    replicas: 2
    config: {maxmemory-policy: noeviction, io-threads: 2}
    resources:
      requests: {cpu: "1", memory: 4Gi}
      limits: {memory: 4Gi}
    persistence: {size: 20Gi, storageClassName: fast, reclaimPolicy: Retain}
    networking:
      tls:
        certificate: {generate: {rotate: first, rotateCa: first}}
        clientAuth: {mode: optional, certificateUser: URI, ca: [{configMapName: spire-bundle, key: bundle.crt}]}
    auth:
      passwordSecret: {name: catalog-credentials, key: valkey}
    users:
      - {name: default, commands: {deny: [flushall]}}
      - {name: reports, commands: {allow: ["@read"]}, keys: {readOnly: ["catalog:*"]}, connectionSecret: {}}
      - {name: "spiffe://example.org/web", certificate: true, commands: {allow: [get]}}
    connectionSecret: {namespaces: [shop]}
    agent: {log: json}
    backup:
      schedule: "0 3 * * *"
      containers: [{name: job, env: [{name: HTTPS_PROXY, value: "http://proxy:3128"}]}]
      retention: {count: 14, daily: 7, weekly: 4, monthly: 3, maxAgeDays: 100}
      maxShrinkPercent: 80
      verify: {schedule: "0 5 * * 0"}
      destination:
        s3:
          bucket: backups
          endpoint: https://s3.example.com
          credentialsSecret: {name: backup-credentials}
          caSecret: {name: s3-ca}
    scheduling:
      nodeSelector: {disk: ssd}
      tolerations:
        - {key: dedicated, value: valkey, effect: NoSchedule}
      priorityClassName: databases
      node:
        spread: {shard: {mode: Required}, primaries: {mode: Preferred}}
      zone:
        spread: {primaries: {mode: Preferred}}
        pinning: {zones: [zone-a, zone-b, zone-c]}
    imageRegistry: registry.example.com/docker-hub
    imagePullSecrets: [{name: registry}]
    modules: [{path: /opt/modules/libjson.so}]
    containers:
      - {name: server, volumeMounts: [{name: modules, mountPath: /opt/modules}]}
      - {name: log-shipper, image: "fluent/fluent-bit:4.0"}
    initContainers:
      - {name: modules, image: "example.com/modules:1", volumeMounts: [{name: modules, mountPath: /out}]}
    volumes: [{name: modules, emptyDir: {}}]
    podLabels: {team: payments}
    podAnnotations: {example.com/owner: payments}
    podSecurityContext: {runAsUser: 10001}
    podDisruptionBudget: {mode: Shard}
    terminationGracePeriodSeconds: 90
