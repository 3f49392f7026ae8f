# Generated from ../specs/single-server.yaml by `make golden`. Do not edit.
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

    # Owned: what the topology, the probes and the Pod rely on.
    min-replicas-max-lag "5"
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
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch-config
  namespace: valkey
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch
  namespace: valkey
spec:
  ingress:
  - ports:
    - port: 6379
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: scratch
          app.kubernetes.io/name: valkey
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: scratch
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
    valkeyctl/owner: acme/valkey/dev/scratch
    valkeyctl/reclaim-policy: Retain
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-scratch-s0-0
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch
  namespace: valkey
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: scratch
      app.kubernetes.io/name: valkey
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch-agent
  namespace: valkey
rules:
- apiGroups:
  - ''
  resourceNames:
  - scratch-declared
  - scratch-config
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - scratch-status
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ''
  resourceNames:
  - scratch-auth
  resources:
  - secrets
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - scratch-s0-0
  resources:
  - pods
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resourceNames:
  - scratch-s0
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - scratch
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
  - scratch-rw
  - scratch-ro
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
  - scratch-primary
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
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch-agent
  namespace: valkey
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: scratch-agent
subjects:
- kind: ServiceAccount
  name: scratch-agent
  namespace: valkey
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  selector:
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch-headless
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
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch-ro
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
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch-rw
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
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: scratch-agent
  namespace: valkey
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/scratch
  labels:
    app.kubernetes.io/component: replica
    app.kubernetes.io/instance: scratch
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: scratch-s0
  namespace: valkey
spec:
  podManagementPolicy: Parallel
  replicas: 1
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: scratch
      app.kubernetes.io/name: valkey
      valkeyctl/shard: '0'
  serviceName: scratch-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kept
        linkerd.io/inject: disabled
        valkeyctl/agent: <agent-digest>
        valkeyctl/config: c2d2f29386bdb6a2
        valkeyctl/revision: 3805895de8291880
      labels:
        app.kubernetes.io/component: replica
        app.kubernetes.io/instance: scratch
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
                  app.kubernetes.io/instance: scratch
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: scratch
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: topology.kubernetes.io/zone
            weight: 50
      automountServiceAccountToken: false
      containers:
      - command:
        - sh
        - /etc/valkey/watchdog.sh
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
          value: $(POD_NAME).scratch-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_ARCHITECTURE
          value: replica
        - name: VALKEY_AUTOMATIC_FAILOVER
          value: '10'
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
          value: $(POD_NAME).scratch-headless.$(POD_NAMESPACE).svc
        - name: VALKEY_ARCHITECTURE
          value: replica
        - name: VALKEY_AUTOMATIC_FAILOVER
          value: '10'
        - name: INSTANCE
          value: scratch
        - name: AGENT_LOG
          value: text
        - name: PASSWORD_SECRET
          value: scratch-auth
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
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 999
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: scratch-agent
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: scratch
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: scratch
            app.kubernetes.io/name: valkey
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: scratch-config
        name: config
      - name: secret
        secret:
          defaultMode: 288
          items:
          - key: password
            path: password
          secretName: scratch-auth
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: run
      - emptyDir: {}
        name: kept
      - configMap:
          name: scratch-agent
        name: agent
      - configMap:
          name: scratch-declared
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
          storage: 1Gi
