# Generated from ../specs/failover.yaml by `make golden`. Do not edit.
---
apiVersion: v1
data:
  cli.sh: <sha256:a846a6b7b42a78d6>
  defaults.json: <sha256:e713505953b57137>
  handover.sh: <sha256:ed075cd586c980c2>
  live.conf: |
    # Written by Pulumi from the stack config. Changes by hand are lost.
    # Running servers are told when this changes.
    appendonly "yes"
    client-output-buffer-limit normal 0 0 0 replica 53687091 0 0 pubsub 33554432 8388608 60
    maxmemory "161061273"
    save ""
    tls-auth-clients "no"

    # Owned: what the topology, the probes and the Pod rely on.
    min-replicas-max-lag "10"
    min-replicas-to-write "1"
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
    port "0"
    tls-port "6379"
    tls-cert-file "/etc/valkey-tls/tls.crt"
    tls-key-file "/etc/valkey-tls/tls.key"
    tls-ca-cert-file "/etc/valkey-tls/ca.crt"
    tls-replication "yes"
    unixsocket "/run/valkey/server.sock"
    unixsocketperm "700"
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
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue-config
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
    port 0
    tls-port 26379
    tls-cert-file /etc/valkey-tls/tls.crt
    tls-key-file /etc/valkey-tls/tls.key
    tls-ca-cert-file /etc/valkey-tls/ca.crt
    tls-replication yes
    tls-auth-clients no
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
  sentinel_tls.sh: <sha256:860228cd1cd4f1ae>
kind: ConfigMap
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: queue-sentinel
  namespace: valkey
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue
  namespace: valkey
spec:
  ingress:
  - ports:
    - port: 6379
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: queue
          app.kubernetes.io/name: valkey
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: queue
      app.kubernetes.io/name: valkey
  policyTypes:
  - Ingress
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: queue-sentinel
  namespace: valkey
spec:
  ingress:
  - ports:
    - port: 26379
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: queue
      app.kubernetes.io/name: valkey-sentinel
  policyTypes:
  - Ingress
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-queue-s0-0
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 5Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-queue-s0-1
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 5Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-queue-s0-2
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 5Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: data-queue-sentinel-0
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 64Mi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: data-queue-sentinel-1
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 64Mi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: data-queue-sentinel-2
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 64Mi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue
  namespace: valkey
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: queue
      app.kubernetes.io/name: valkey
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: queue-sentinel
  namespace: valkey
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: queue
      app.kubernetes.io/name: valkey-sentinel
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue-agent
  namespace: valkey
rules:
- apiGroups:
  - ''
  resourceNames:
  - queue-declared
  - queue-config
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - queue-status
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ''
  resourceNames:
  - queue-auth
  resources:
  - secrets
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - queue-s0-0
  - queue-s0-1
  - queue-s0-2
  resources:
  - pods
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resourceNames:
  - queue-s0
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - queue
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
  - queue-rw
  - queue-ro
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
  - queue-primary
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
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue-agent
  namespace: valkey
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: queue-agent
subjects:
- kind: ServiceAccount
  name: queue-agent
  namespace: valkey
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  selector:
    app.kubernetes.io/instance: queue
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue-headless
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
    app.kubernetes.io/instance: queue
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue-ro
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
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue-rw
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
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: queue-sentinel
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
    app.kubernetes.io/instance: queue
    app.kubernetes.io/name: valkey-sentinel
  type: ClusterIP
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: queue-agent
  namespace: valkey
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: failover
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: queue-s0
  namespace: valkey
spec:
  podManagementPolicy: Parallel
  replicas: 3
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: queue
      app.kubernetes.io/name: valkey
      valkeyctl/shard: '0'
  serviceName: queue-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kept
        linkerd.io/inject: disabled
        valkeyctl/agent: <agent-digest>
        valkeyctl/config: 66bae5cb7850bad8
        valkeyctl/revision: 60e5b9fe36f65ae5
      labels:
        app.kubernetes.io/component: failover
        app.kubernetes.io/instance: queue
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
                  app.kubernetes.io/instance: queue
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: queue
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
          value: $(POD_NAME).queue-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_TLS
          value: /etc/valkey-tls
        - name: VALKEY_ARCHITECTURE
          value: failover
        - name: VALKEY_SENTINELS
          value: queue-sentinel-0.queue-sentinel.$(POD_NAMESPACE).svc:26379,queue-sentinel-1.queue-sentinel.$(POD_NAMESPACE).svc:26379,queue-sentinel-2.queue-sentinel.$(POD_NAMESPACE).svc:26379
        - name: VALKEY_SENTINEL_NAME
          value: $(POD_NAMESPACE).queue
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
        - mountPath: /etc/valkey-tls
          name: tls
          readOnly: true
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
          value: $(POD_NAME).queue-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_TLS
          value: /etc/valkey-tls
        - name: VALKEY_ARCHITECTURE
          value: failover
        - name: VALKEY_SENTINELS
          value: queue-sentinel-0.queue-sentinel.$(POD_NAMESPACE).svc:26379,queue-sentinel-1.queue-sentinel.$(POD_NAMESPACE).svc:26379,queue-sentinel-2.queue-sentinel.$(POD_NAMESPACE).svc:26379
        - name: VALKEY_SENTINEL_NAME
          value: $(POD_NAMESPACE).queue
        - name: INSTANCE
          value: queue
        - name: AGENT_LOG
          value: text
        - name: PASSWORD_SECRET
          value: queue-auth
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
        - mountPath: /etc/valkey-tls
          name: tls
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
      serviceAccountName: queue-agent
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: queue
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: queue
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: queue-config
        name: config
      - name: secret
        secret:
          defaultMode: 288
          items:
          - key: password
            path: password
          secretName: queue-auth
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: run
      - emptyDir: {}
        name: kept
      - configMap:
          name: queue-agent
        name: agent
      - configMap:
          name: queue-declared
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
      - name: tls
        secret:
          defaultMode: 288
          items:
          - key: ca.crt
            path: ca.crt
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          secretName: queue-tls
      - name: sentinel
        secret:
          defaultMode: 288
          items:
          - key: operator
            path: password
          secretName: queue-sentinel
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 5Gi
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/queue
  labels:
    app.kubernetes.io/component: sentinel
    app.kubernetes.io/instance: queue
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey-sentinel
    app.kubernetes.io/part-of: valkey
  name: queue-sentinel
  namespace: valkey
spec:
  podManagementPolicy: Parallel
  replicas: 3
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: queue
      app.kubernetes.io/name: valkey-sentinel
  serviceName: queue-sentinel
  template:
    metadata:
      annotations:
        linkerd.io/inject: disabled
        valkeyctl/config: bece7c0d1a81325e
        valkeyctl/revision: d5e9b0ae9633d05a
      labels:
        app.kubernetes.io/component: sentinel
        app.kubernetes.io/instance: queue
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
                  app.kubernetes.io/instance: queue
                  app.kubernetes.io/name: valkey-sentinel
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: queue
                  app.kubernetes.io/name: valkey-sentinel
              topologyKey: topology.kubernetes.io/zone
            weight: 50
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - /etc/valkey/sentinel_tls.sh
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
          value: $(POD_NAME).queue-sentinel.$(POD_NAMESPACE).svc
        - name: VALKEY_TLS
          value: /etc/valkey-tls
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
        - mountPath: /etc/valkey-tls
          name: tls
          readOnly: true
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
          value: $(POD_NAME).queue-sentinel.$(POD_NAMESPACE).svc
        - name: VALKEY_TLS
          value: /etc/valkey-tls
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
      nodeSelector:
        pool: system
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
            app.kubernetes.io/instance: queue
            app.kubernetes.io/name: valkey-sentinel
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: queue
            app.kubernetes.io/name: valkey-sentinel
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: queue-sentinel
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
          secretName: queue-sentinel
      - name: tls
        secret:
          defaultMode: 288
          items:
          - key: ca.crt
            path: ca.crt
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          secretName: queue-tls
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 64Mi
