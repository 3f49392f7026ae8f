# Generated from ../specs/cluster-production.yaml by `make golden`. Do not edit.
---
apiVersion: v1
data:
  cli.sh: <sha256:a846a6b7b42a78d6>
  defaults.json: <sha256:5471f407075932fb>
  handover.sh: <sha256:ed075cd586c980c2>
  live.conf: |
    # Written by Pulumi from the stack config. Changes by hand are lost.
    # Running servers are told when this changes.
    appendonly "yes"
    client-output-buffer-limit normal 0 0 0 replica 858993459 0 0 pubsub 33554432 8388608 60
    cluster-node-timeout "5000"
    cluster-require-full-coverage "no"
    io-threads "2"
    maxmemory "2576980377"
    maxmemory-policy "noeviction"
    save ""
    slot-migration-max-failover-repl-bytes "8388608"
    tls-auth-clients "no"

    # Owned: what the topology, the probes and the Pod rely on.
    cluster-allow-replica-migration "no"
    cluster-replica-no-failover "no"
    cluster-preferred-endpoint-type "hostname"
    replica-read-only "yes"
    repl-diskless-sync "yes"
    repl-diskless-sync-delay "0"
    repl-diskless-load "on-empty-db"
    replica-ignore-disk-write-errors "yes"
    rdb-del-sync-files "yes"
    repl-backlog-ttl "0"
    shutdown-timeout "10"
    cluster-config-save-behavior "best-effort"
    shutdown-on-sigterm "failover"
  memory-limit: '4294967296'
  newer.json: '{"8.1": "cluster-config-save-behavior io-threads shutdown-on-sigterm slot-migration-max-failover-repl-bytes", "9.0": "cluster-config-save-behavior"}'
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
    tls-cluster "yes"
    unixsocket "/run/valkey/server.sock"
    unixsocketperm "700"
    bind * -::*
    protected-mode "no"
    dir "/data"
    daemonize "no"
    supervised "no"
    logfile ""
    pidfile ""
    cluster-enabled "yes"
    cluster-config-file "nodes.conf"
kind: ConfigMap
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog-config
  namespace: shop
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog
  namespace: shop
spec:
  ingress:
  - ports:
    - port: 6379
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: catalog
          app.kubernetes.io/name: valkey
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: catalog
      app.kubernetes.io/name: valkey
  policyTypes:
  - Ingress
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-catalog-s0-0
  namespace: shop
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 20Gi
  storageClassName: fast
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-catalog-s0-1
  namespace: shop
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 20Gi
  storageClassName: fast
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-catalog-s0-2
  namespace: shop
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 20Gi
  storageClassName: fast
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog
  namespace: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: catalog
      app.kubernetes.io/name: valkey
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog-agent
  namespace: shop
rules:
- apiGroups:
  - ''
  resourceNames:
  - catalog-declared
  - catalog-config
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - catalog-status
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ''
  resourceNames:
  - catalog-credentials
  resources:
  - secrets
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - catalog-s0-0
  - catalog-s0-1
  - catalog-s0-2
  resources:
  - pods
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resourceNames:
  - catalog-s0
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - catalog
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog-agent
  namespace: shop
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: catalog-agent
subjects:
- kind: ServiceAccount
  name: catalog-agent
  namespace: shop
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog
  namespace: shop
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  selector:
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog-headless
  namespace: shop
spec:
  clusterIP: None
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: catalog-agent
  namespace: shop
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/catalog
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: catalog
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: catalog-s0
  namespace: shop
spec:
  podManagementPolicy: Parallel
  replicas: 3
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: catalog
      app.kubernetes.io/name: valkey
      valkeyctl/shard: '0'
  serviceName: catalog-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kept
        linkerd.io/inject: disabled
        valkeyctl/agent: <agent-digest>
        valkeyctl/config: a1e5343293252718
        valkeyctl/revision: 80dd3fde273d462e
      labels:
        app.kubernetes.io/component: cluster
        app.kubernetes.io/instance: catalog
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
                  app.kubernetes.io/instance: catalog
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: catalog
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
          value: $(POD_NAME).catalog-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_TLS
          value: /etc/valkey-tls
        image: valkey/valkey:9.1.2
        imagePullPolicy: IfNotPresent
        lifecycle:
          preStop:
            httpGet:
              path: /may-end
              port: 9379
              scheme: HTTP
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
            memory: 4Gi
          requests:
            cpu: '1'
            memory: 4Gi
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
      imagePullSecrets:
      - name: registry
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
          value: $(POD_NAME).catalog-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_TLS
          value: /etc/valkey-tls
        - name: INSTANCE
          value: catalog
        - name: AGENT_LOG
          value: json
        - name: PASSWORD_SECRET
          value: catalog-credentials
        - name: PASSWORD_KEY
          value: valkey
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
      nodeSelector:
        disk: ssd
      priorityClassName: databases
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 999
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: catalog-agent
      terminationGracePeriodSeconds: 120
      tolerations:
      - effect: NoSchedule
        key: dedicated
        operator: Equal
        value: valkey
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: catalog
            app.kubernetes.io/name: valkey
        matchLabelKeys:
        - apps.kubernetes.io/pod-index
        maxSkew: 2
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: catalog
            app.kubernetes.io/name: valkey
        matchLabelKeys:
        - apps.kubernetes.io/pod-index
        maxSkew: 2
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: catalog-config
        name: config
      - name: secret
        secret:
          defaultMode: 288
          items:
          - key: valkey
            path: password
          secretName: catalog-credentials
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: run
      - emptyDir: {}
        name: kept
      - configMap:
          name: catalog-agent
        name: agent
      - configMap:
          name: catalog-declared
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
          secretName: catalog-tls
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
          storage: 20Gi
      storageClassName: fast
