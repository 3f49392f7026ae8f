# Generated from ../specs/failover-shared-sentinels.yaml by `make golden`. Do not edit.
---
apiVersion: v1
data:
  cli.sh: <sha256:a846a6b7b42a78d6>
  defaults.json: <sha256:e713505953b57137>
  handover.sh: <sha256:ed075cd586c980c2>
  live.conf: |
    # Written by Pulumi from the stack config. Changes by hand are lost.
    # Running servers are told when this changes.
    appendonly "no"
    client-output-buffer-limit normal 0 0 0 replica 33554432 0 0 pubsub 33554432 8388608 60
    maxmemory "201326592"
    save ""

    # Owned: what the topology, the probes and the Pod rely on.
    min-replicas-max-lag "10"
    min-replicas-to-write "0"
    rdb-del-sync-files "yes"
    repl-backlog-ttl "0"
    repl-diskless-load "on-empty-db"
    repl-diskless-sync "yes"
    repl-diskless-sync-delay "0"
    replica-ignore-disk-write-errors "yes"
    replica-read-only "yes"
    shutdown-on-sigterm "default"
    shutdown-timeout "10"
  memory-limit: '268435456'
  newer.json: '{"8.1": ""}'
  probe.sh: <sha256:d5d678294dffd019>
  start.sh: <sha256:98ce72fae5689a25>
  valkey.conf: |
    # Written by Pulumi from the stack config. Changes by hand are lost.
    # Pods are replaced when this changes.

    # Owned: what the topology, the probes and the Pod rely on.
    port "6379"
    bind * -::*
    protected-mode "no"
    dir "/data"
    daemonize "no"
    supervised "no"
    logfile ""
    pidfile ""
    cluster-enabled "no"
  watchdog.sh: <sha256:9087dd1e9c9d1a76>
kind: ConfigMap
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts-config
  namespace: valkey
---
apiVersion: v1
data:
  cli.sh: <sha256:a846a6b7b42a78d6>
  defaults.json: <sha256:e713505953b57137>
  handover.sh: <sha256:ed075cd586c980c2>
  live.conf: |
    # Written by Pulumi from the stack config. Changes by hand are lost.
    # Running servers are told when this changes.
    appendonly "no"
    client-output-buffer-limit normal 0 0 0 replica 33554432 0 0 pubsub 33554432 8388608 60
    maxmemory "201326592"
    save ""

    # Owned: what the topology, the probes and the Pod rely on.
    min-replicas-max-lag "10"
    min-replicas-to-write "0"
    rdb-del-sync-files "yes"
    repl-backlog-ttl "0"
    repl-diskless-load "on-empty-db"
    repl-diskless-sync "yes"
    repl-diskless-sync-delay "0"
    replica-ignore-disk-write-errors "yes"
    replica-read-only "yes"
    shutdown-on-sigterm "default"
    shutdown-timeout "10"
  memory-limit: '268435456'
  newer.json: '{"8.1": ""}'
  probe.sh: <sha256:d5d678294dffd019>
  start.sh: <sha256:98ce72fae5689a25>
  valkey.conf: |
    # Written by Pulumi from the stack config. Changes by hand are lost.
    # Pods are replaced when this changes.

    # Owned: what the topology, the probes and the Pod rely on.
    port "6379"
    bind * -::*
    protected-mode "no"
    dir "/data"
    daemonize "no"
    supervised "no"
    logfile ""
    pidfile ""
    cluster-enabled "no"
  watchdog.sh: <sha256:9087dd1e9c9d1a76>
kind: ConfigMap
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders-config
  namespace: valkey
---
apiVersion: v1
data:
  sentinel-users.conf: |
    user default on sanitize-payload #CLIENTS allchannels +ping +auth +hello +role +info +client|id +client|setname +client|setinfo +client|getname +client|tracking +command +subscribe +psubscribe +unsubscribe +punsubscribe +sentinel|get-master-addr-by-name +sentinel|get-primary-addr-by-name +sentinel|master +sentinel|masters +sentinel|primary +sentinel|primaries +sentinel|replicas +sentinel|slaves +sentinel|sentinels +sentinel|ckquorum +sentinel|myid
    user _operator on sanitize-payload #OPERATOR +info +sentinel|ckquorum +sentinel|debug +sentinel|failover +sentinel|master +sentinel|monitor +sentinel|myid +sentinel|remove +sentinel|replicas +sentinel|reset +sentinel|sentinels +sentinel|set
    user _sentinel on sanitize-payload #OPERATOR resetchannels &__sentinel__:hello +ping +publish +subscribe +client|setname +sentinel|is-master-down-by-addr +sentinel|is-primary-down-by-addr
  sentinel.conf: |
    # Written by Pulumi. Each Sentinel starts with this, and with what it knew before.
    port 26379
    bind * -::*
    protected-mode no
    daemonize no
    logfile ""
    pidfile ""
    sentinel resolve-hostnames yes
    sentinel announce-hostnames yes
    sentinel announce-port 26379
    sentinel deny-scripts-reconfig yes
  sentinel.sh: <sha256:e86fcec1dd8be727>
  sentinel_names.sh: <sha256:cab4fa19f61c5388>
  sentinel_probe.sh: <sha256:0d602983dbc265ca>
kind: ConfigMap
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: orders-sentinel
  namespace: valkey
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts
  namespace: valkey
spec:
  ingress:
  - ports:
    - port: 6379
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: carts
          app.kubernetes.io/name: valkey
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: carts
      app.kubernetes.io/name: valkey
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders
  namespace: valkey
spec:
  ingress:
  - ports:
    - port: 6379
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: orders
          app.kubernetes.io/name: valkey
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: valkey
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: orders-sentinel
  namespace: valkey
spec:
  ingress:
  - ports:
    - port: 26379
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: valkey-sentinel
  policyTypes:
  - Ingress
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts
  namespace: valkey
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: carts
      app.kubernetes.io/name: valkey
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders
  namespace: valkey
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: valkey
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: orders-sentinel
  namespace: valkey
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: valkey-sentinel
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts-agent
  namespace: valkey
rules:
- apiGroups:
  - ''
  resourceNames:
  - carts-declared
  - carts-config
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - carts-status
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ''
  resourceNames:
  - carts-auth
  resources:
  - secrets
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - carts-s0-0
  - carts-s0-1
  resources:
  - pods
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resourceNames:
  - carts-s0
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - carts
  resources:
  - leases
  verbs:
  - get
  - create
  - patch
  - update
- apiGroups:
  - ''
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - discovery.k8s.io
  resourceNames:
  - carts-rw
  - carts-ro
  resources:
  - endpointslices
  verbs:
  - get
  - create
  - patch
  - update
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - carts-primary
  resources:
  - leases
  verbs:
  - get
  - create
  - watch
  - update
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders-agent
  namespace: valkey
rules:
- apiGroups:
  - ''
  resourceNames:
  - orders-declared
  - orders-config
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - orders-status
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ''
  resourceNames:
  - orders-auth
  resources:
  - secrets
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - orders-s0-0
  - orders-s0-1
  - orders-s0-2
  resources:
  - pods
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resourceNames:
  - orders-s0
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - orders
  resources:
  - leases
  verbs:
  - get
  - create
  - patch
  - update
- apiGroups:
  - ''
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - discovery.k8s.io
  resourceNames:
  - orders-rw
  - orders-ro
  resources:
  - endpointslices
  verbs:
  - get
  - create
  - patch
  - update
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - orders-primary
  resources:
  - leases
  verbs:
  - get
  - create
  - watch
  - update
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts-agent
  namespace: valkey
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: carts-agent
subjects:
- kind: ServiceAccount
  name: carts-agent
  namespace: valkey
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders-agent
  namespace: valkey
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: orders-agent
subjects:
- kind: ServiceAccount
  name: orders-agent
  namespace: valkey
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  selector:
    app.kubernetes.io/instance: carts
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts-headless
  namespace: valkey
spec:
  clusterIP: None
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/instance: carts
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts-ro
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: 6379
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts-rw
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: 6379
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  selector:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders-headless
  namespace: valkey
spec:
  clusterIP: None
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders-ro
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: 6379
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders-rw
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: 6379
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: orders-sentinel
  namespace: valkey
spec:
  clusterIP: None
  ports:
  - name: sentinel
    port: 26379
    protocol: TCP
    targetPort: sentinel
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/instance: orders
    app.kubernetes.io/name: valkey-sentinel
  type: ClusterIP
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: carts-agent
  namespace: valkey
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: orders-agent
  namespace: valkey
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/carts
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: carts
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: carts-s0
  namespace: valkey
spec:
  podManagementPolicy: Parallel
  replicas: 2
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: carts
      app.kubernetes.io/name: valkey
      valkeyctl/shard: '0'
  serviceName: carts-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kept
        linkerd.io/inject: disabled
        valkeyctl/agent: <agent-digest>
        valkeyctl/config: c2d2f29386bdb6a2
        valkeyctl/revision: 57e862bea7cb92c7
      labels:
        app.kubernetes.io/component: failover
        app.kubernetes.io/instance: carts
        app.kubernetes.io/managed-by: pulumi
        app.kubernetes.io/name: valkey
        app.kubernetes.io/part-of: valkey
        app.kubernetes.io/version: 9.1.2
        istio.io/dataplane-mode: none
        sidecar.istio.io/inject: 'false'
        valkeyctl/shard: '0'
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: carts
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: carts
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: topology.kubernetes.io/zone
            weight: 50
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - /etc/valkey/start.sh
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        - name: POD_HOST
          value: $(POD_NAME).carts-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_ARCHITECTURE
          value: failover
        - name: VALKEY_SENTINELS
          value: orders-sentinel-0.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-1.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-2.orders-sentinel.$(POD_NAMESPACE).svc:26379
        - name: VALKEY_SENTINEL_NAME
          value: $(POD_NAMESPACE).carts
        image: valkey/valkey:9.1.2
        imagePullPolicy: IfNotPresent
        lifecycle:
          preStop:
            exec:
              command:
              - sh
              - /etc/valkey/handover.sh
        livenessProbe:
          exec:
            command:
            - sh
            - /etc/valkey/probe.sh
            - live
          failureThreshold: 3
          periodSeconds: 20
          timeoutSeconds: 5
        name: server
        ports:
        - containerPort: 6379
          name: valkey
          protocol: TCP
        readinessProbe:
          failureThreshold: 2
          httpGet:
            path: /ready
            port: 9379
            scheme: HTTP
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 100m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 3600
          httpGet:
            path: /started
            port: 9379
            scheme: HTTP
          periodSeconds: 1
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/valkey
          name: config
          readOnly: true
        - mountPath: /etc/valkey-secret
          name: secret
          readOnly: true
        - mountPath: /run/valkey
          name: run
        - mountPath: /data
          name: data
      enableServiceLinks: false
      initContainers:
      - command:
        - python
        - -u
        - -I
        - -S
        - /opt/agent/agent.pyz
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        - name: POD_HOST
          value: $(POD_NAME).carts-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_ARCHITECTURE
          value: failover
        - name: VALKEY_SENTINELS
          value: orders-sentinel-0.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-1.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-2.orders-sentinel.$(POD_NAMESPACE).svc:26379
        - name: VALKEY_SENTINEL_NAME
          value: $(POD_NAMESPACE).carts
        - name: INSTANCE
          value: carts
        - name: AGENT_LOG
          value: text
        - name: PASSWORD_SECRET
          value: carts-auth
        - name: PASSWORD_KEY
          value: password
        - name: SERVER_MEMORY_LIMIT
          valueFrom:
            resourceFieldRef:
              containerName: server
              divisor: '1'
              resource: limits.memory
        image: python:3.13-slim
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /alive
            port: 9379
            scheme: HTTP
          periodSeconds: 10
          timeoutSeconds: 5
        name: agent
        ports:
        - containerPort: 9379
          name: agent
          protocol: TCP
        resources:
          limits:
            memory: 96Mi
          requests:
            cpu: 10m
            memory: 32Mi
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/valkey
          name: config
          readOnly: true
        - mountPath: /etc/valkey-secret
          name: secret
          readOnly: true
        - mountPath: /run/valkey
          name: run
        - mountPath: /run/valkey-kept
          name: kept
        - mountPath: /data
          name: data
          readOnly: true
        - mountPath: /opt/agent
          name: agent
          readOnly: true
        - mountPath: /etc/valkey-declared
          name: declared
          readOnly: true
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: agent-api
          readOnly: true
        - mountPath: /etc/valkey-sentinel
          name: sentinel
          readOnly: true
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 999
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: carts-agent
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: carts
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: carts
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: carts-config
        name: config
      - name: secret
        secret:
          defaultMode: 288
          items:
          - key: password
            path: password
          secretName: carts-auth
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: run
      - emptyDir: {}
        name: kept
      - emptyDir: {}
        name: data
      - configMap:
          name: carts-agent
        name: agent
      - configMap:
          name: carts-declared
          optional: true
        name: declared
      - name: agent-api
        projected:
          defaultMode: 288
          sources:
          - serviceAccountToken:
              expirationSeconds: 3607
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.namespace
                path: namespace
      - name: sentinel
        secret:
          defaultMode: 288
          items:
          - key: operator
            path: password
          secretName: orders-sentinel
  updateStrategy:
    type: OnDelete
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: orders-s0
  namespace: valkey
spec:
  podManagementPolicy: Parallel
  replicas: 3
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: valkey
      valkeyctl/shard: '0'
  serviceName: orders-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kept
        linkerd.io/inject: disabled
        valkeyctl/agent: <agent-digest>
        valkeyctl/config: c2d2f29386bdb6a2
        valkeyctl/revision: 56f7e7aaad31acee
      labels:
        app.kubernetes.io/component: failover
        app.kubernetes.io/instance: orders
        app.kubernetes.io/managed-by: pulumi
        app.kubernetes.io/name: valkey
        app.kubernetes.io/part-of: valkey
        app.kubernetes.io/version: 9.1.2
        istio.io/dataplane-mode: none
        sidecar.istio.io/inject: 'false'
        valkeyctl/shard: '0'
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: orders
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: orders
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: topology.kubernetes.io/zone
            weight: 50
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - /etc/valkey/start.sh
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        - name: POD_HOST
          value: $(POD_NAME).orders-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_ARCHITECTURE
          value: failover
        - name: VALKEY_SENTINELS
          value: orders-sentinel-0.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-1.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-2.orders-sentinel.$(POD_NAMESPACE).svc:26379
        - name: VALKEY_SENTINEL_NAME
          value: $(POD_NAMESPACE).orders
        image: valkey/valkey:9.1.2
        imagePullPolicy: IfNotPresent
        lifecycle:
          preStop:
            exec:
              command:
              - sh
              - /etc/valkey/handover.sh
        livenessProbe:
          exec:
            command:
            - sh
            - /etc/valkey/probe.sh
            - live
          failureThreshold: 3
          periodSeconds: 20
          timeoutSeconds: 5
        name: server
        ports:
        - containerPort: 6379
          name: valkey
          protocol: TCP
        readinessProbe:
          failureThreshold: 2
          httpGet:
            path: /ready
            port: 9379
            scheme: HTTP
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 100m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 3600
          httpGet:
            path: /started
            port: 9379
            scheme: HTTP
          periodSeconds: 1
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/valkey
          name: config
          readOnly: true
        - mountPath: /etc/valkey-secret
          name: secret
          readOnly: true
        - mountPath: /run/valkey
          name: run
        - mountPath: /data
          name: data
      enableServiceLinks: false
      initContainers:
      - command:
        - python
        - -u
        - -I
        - -S
        - /opt/agent/agent.pyz
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        - name: POD_HOST
          value: $(POD_NAME).orders-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_ARCHITECTURE
          value: failover
        - name: VALKEY_SENTINELS
          value: orders-sentinel-0.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-1.orders-sentinel.$(POD_NAMESPACE).svc:26379,orders-sentinel-2.orders-sentinel.$(POD_NAMESPACE).svc:26379
        - name: VALKEY_SENTINEL_NAME
          value: $(POD_NAMESPACE).orders
        - name: INSTANCE
          value: orders
        - name: AGENT_LOG
          value: text
        - name: PASSWORD_SECRET
          value: orders-auth
        - name: PASSWORD_KEY
          value: password
        - name: SERVER_MEMORY_LIMIT
          valueFrom:
            resourceFieldRef:
              containerName: server
              divisor: '1'
              resource: limits.memory
        image: python:3.13-slim
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /alive
            port: 9379
            scheme: HTTP
          periodSeconds: 10
          timeoutSeconds: 5
        name: agent
        ports:
        - containerPort: 9379
          name: agent
          protocol: TCP
        resources:
          limits:
            memory: 96Mi
          requests:
            cpu: 10m
            memory: 32Mi
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/valkey
          name: config
          readOnly: true
        - mountPath: /etc/valkey-secret
          name: secret
          readOnly: true
        - mountPath: /run/valkey
          name: run
        - mountPath: /run/valkey-kept
          name: kept
        - mountPath: /data
          name: data
          readOnly: true
        - mountPath: /opt/agent
          name: agent
          readOnly: true
        - mountPath: /etc/valkey-declared
          name: declared
          readOnly: true
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: agent-api
          readOnly: true
        - mountPath: /etc/valkey-sentinel
          name: sentinel
          readOnly: true
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 999
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: orders-agent
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: orders
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: orders
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: orders-config
        name: config
      - name: secret
        secret:
          defaultMode: 288
          items:
          - key: password
            path: password
          secretName: orders-auth
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: run
      - emptyDir: {}
        name: kept
      - emptyDir: {}
        name: data
      - configMap:
          name: orders-agent
        name: agent
      - configMap:
          name: orders-declared
          optional: true
        name: declared
      - name: agent-api
        projected:
          defaultMode: 288
          sources:
          - serviceAccountToken:
              expirationSeconds: 3607
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.namespace
                path: namespace
      - name: sentinel
        secret:
          defaultMode: 288
          items:
          - key: operator
            path: password
          secretName: orders-sentinel
  updateStrategy:
    type: OnDelete
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/orders
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: orders-sentinel
  namespace: valkey
spec:
  podManagementPolicy: Parallel
  replicas: 3
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: valkey-sentinel
  serviceName: orders-sentinel
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
        valkeyctl/config: 86ea546d45ef2fc7
        valkeyctl/revision: 76dc4f85b1329cd0
      labels:
        app.kubernetes.io/component: sentinel
        app.kubernetes.io/instance: orders
        app.kubernetes.io/managed-by: pulumi
        app.kubernetes.io/name: valkey-sentinel
        app.kubernetes.io/part-of: valkey
        app.kubernetes.io/version: 9.1.2
        istio.io/dataplane-mode: none
        sidecar.istio.io/inject: 'false'
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: orders
                  app.kubernetes.io/name: valkey-sentinel
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: orders
                  app.kubernetes.io/name: valkey-sentinel
              topologyKey: topology.kubernetes.io/zone
            weight: 50
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - /etc/valkey/sentinel.sh
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_HOST
          value: $(POD_NAME).orders-sentinel.$(POD_NAMESPACE).svc
        image: valkey/valkey:9.1.2
        imagePullPolicy: IfNotPresent
        livenessProbe:
          exec:
            command:
            - sh
            - /etc/valkey/sentinel_probe.sh
          failureThreshold: 3
          periodSeconds: 10
          timeoutSeconds: 5
        name: sentinel
        ports:
        - containerPort: 26379
          name: sentinel
          protocol: TCP
        readinessProbe:
          exec:
            command:
            - sh
            - /etc/valkey/sentinel_probe.sh
          failureThreshold: 2
          periodSeconds: 5
          timeoutSeconds: 5
        resources:
          limits:
            memory: 64Mi
          requests:
            cpu: 20m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          exec:
            command:
            - sh
            - /etc/valkey/sentinel_probe.sh
          failureThreshold: 60
          periodSeconds: 1
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/valkey
          name: config
          readOnly: true
        - mountPath: /etc/valkey-sentinel
          name: secret
          readOnly: true
        - mountPath: /data
          name: data
        - mountPath: /etc/hosts
          name: names
          readOnly: true
          subPath: hosts
      enableServiceLinks: false
      initContainers:
      - command:
        - sh
        - /etc/valkey/sentinel_names.sh
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.namespace
        - name: POD_HOST
          value: $(POD_NAME).orders-sentinel.$(POD_NAMESPACE).svc
        - name: RES_OPTIONS
          value: timeout:1 attempts:2
        image: valkey/valkey:9.1.2
        imagePullPolicy: IfNotPresent
        lifecycle:
          postStart:
            exec:
              command:
              - sh
              - /etc/valkey/sentinel_names.sh
              - begin
        name: names
        resources:
          limits:
            memory: 64Mi
          requests:
            cpu: 20m
            memory: 32Mi
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/valkey
          name: config
          readOnly: true
        - mountPath: /data
          name: data
          readOnly: true
        - mountPath: /run/names
          name: names
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 999
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 10
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: orders
            app.kubernetes.io/name: valkey-sentinel
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: orders
            app.kubernetes.io/name: valkey-sentinel
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: orders-sentinel
        name: config
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: names
      - name: secret
        secret:
          defaultMode: 288
          items:
          - key: password
            path: password
          - key: operator
            path: operator
          secretName: orders-sentinel
      - emptyDir:
          medium: Memory
          sizeLimit: 16Mi
        name: data
  updateStrategy:
    type: OnDelete
