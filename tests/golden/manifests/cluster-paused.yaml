# Generated from ../specs/cluster-paused.yaml by `make golden`. Do not edit.
---
apiVersion: v1
data:
  cli.sh: <sha256:a846a6b7b42a78d6>
  defaults.json: <sha256:74062926f3fcf20c>
  handover.sh: <sha256:ed075cd586c980c2>
  live.conf: |
    # Written by Pulumi from the stack config. Changes by hand are lost.
    # Running servers are told when this changes.
    appendonly "yes"
    client-output-buffer-limit normal 0 0 0 replica 53687091 0 0 pubsub 33554432 8388608 60
    cluster-node-timeout "5000"
    cluster-require-full-coverage "no"
    maxmemory "161061273"
    save ""

    # Owned: what the topology, the probes and the Pod rely on.
    cluster-allow-replica-migration "no"
    cluster-replica-no-failover "yes"
    cluster-preferred-endpoint-type "ip"
    replica-read-only "yes"
    repl-diskless-sync "yes"
    repl-diskless-sync-delay "0"
    repl-diskless-load "on-empty-db"
    replica-ignore-disk-write-errors "yes"
    rdb-del-sync-files "yes"
    repl-backlog-ttl "0"
    shutdown-timeout "10"
    shutdown-on-sigterm "default"
  memory-limit: '268435456'
  newer.json: '{}'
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
    cluster-enabled "yes"
    cluster-config-file "nodes.conf"
kind: ConfigMap
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive-config
  namespace: valkey
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive
  namespace: valkey
spec:
  ingress:
  - ports:
    - port: 6379
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: archive
          app.kubernetes.io/name: valkey
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: archive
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
    valkeyctl/owner: acme/valkey/dev/archive
    valkeyctl/reclaim-policy: Delete
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-archive-s0-0
  namespace: valkey
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
    valkeyctl/reclaim-policy: Delete
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: data-archive-s0-1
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
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive
  namespace: valkey
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: archive
      app.kubernetes.io/name: valkey
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive-agent
  namespace: valkey
rules:
- apiGroups:
  - ''
  resourceNames:
  - archive-declared
  - archive-config
  resources:
  - configmaps
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - archive-status
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - ''
  resourceNames:
  - archive-auth
  resources:
  - secrets
  verbs:
  - get
  - watch
- apiGroups:
  - ''
  resourceNames:
  - archive-s0-0
  - archive-s0-1
  resources:
  - pods
  verbs:
  - get
  - patch
- apiGroups:
  - apps
  resourceNames:
  - archive-s0
  resources:
  - statefulsets
  verbs:
  - get
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - archive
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
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive-agent
  namespace: valkey
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: archive-agent
subjects:
- kind: ServiceAccount
  name: archive-agent
  namespace: valkey
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive
  namespace: valkey
spec:
  ports:
  - name: valkey
    port: 6379
    protocol: TCP
    targetPort: valkey
  selector:
    app.kubernetes.io/instance: archive
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
kind: Service
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive-headless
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
    app.kubernetes.io/instance: archive
    app.kubernetes.io/name: valkey
  type: ClusterIP
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
  name: archive-agent
  namespace: valkey
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  annotations:
    pulumi.com/patchForce: 'true'
    pulumi.com/skipAwait: 'true'
    valkeyctl/owner: acme/valkey/dev/archive
  labels:
    app.kubernetes.io/component: cluster
    app.kubernetes.io/instance: archive
    app.kubernetes.io/managed-by: pulumi
    app.kubernetes.io/name: valkey
    app.kubernetes.io/part-of: valkey
    valkeyctl/shard: '0'
  name: archive-s0
  namespace: valkey
spec:
  podManagementPolicy: Parallel
  replicas: 0
  revisionHistoryLimit: 10
  selector:
    matchLabels:
      app.kubernetes.io/instance: archive
      app.kubernetes.io/name: valkey
      valkeyctl/shard: '0'
  serviceName: archive-headless
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: kept
        linkerd.io/inject: disabled
        valkeyctl/agent: <agent-digest>
        valkeyctl/config: f234cbe01777f152
        valkeyctl/revision: ee00fe037a42efb1
      labels:
        app.kubernetes.io/component: cluster
        app.kubernetes.io/instance: archive
        app.kubernetes.io/managed-by: pulumi
        app.kubernetes.io/name: valkey
        app.kubernetes.io/part-of: valkey
        app.kubernetes.io/version: 8.1.8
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
                  app.kubernetes.io/instance: archive
                  app.kubernetes.io/name: valkey
                  valkeyctl/shard: '0'
              topologyKey: kubernetes.io/hostname
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: archive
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
          value: $(POD_NAME).archive-headless.$(POD_NAMESPACE).svc
        image: valkey/valkey:8.1.8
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
          value: $(POD_NAME).archive-headless.$(POD_NAMESPACE).svc
        - name: INSTANCE
          value: archive
        - name: AGENT_LOG
          value: text
        - name: PASSWORD_SECRET
          value: archive-auth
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
      serviceAccountName: archive-agent
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: archive
            app.kubernetes.io/name: valkey
        matchLabelKeys:
        - apps.kubernetes.io/pod-index
        maxSkew: 2
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/instance: archive
            app.kubernetes.io/name: valkey
        matchLabelKeys:
        - apps.kubernetes.io/pod-index
        maxSkew: 2
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - configMap:
          name: archive-config
        name: config
      - name: secret
        secret:
          defaultMode: 288
          items:
          - key: password
            path: password
          secretName: archive-auth
      - emptyDir:
          medium: Memory
          sizeLimit: 1Mi
        name: run
      - emptyDir: {}
        name: kept
      - configMap:
          name: archive-agent
        name: agent
      - configMap:
          name: archive-declared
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
