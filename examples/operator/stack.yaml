# Runs `pulumi up --refresh` on stacks/Pulumi.dev.yaml every ten minutes, with the Pulumi Kubernetes Operator 2.9.
# Read docs/how-to/reconcile-continuously.md first. It lists the Role and the Secret that these objects need.
apiVersion: v1
kind: ServiceAccount
metadata: {name: valkey-deployer, namespace: valkey-dev}
---
# The Role is that of docs/how-to/grant-permissions.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: valkey-deployer-operator, namespace: valkey-dev}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: valkey-deployer}
subjects:
  - {kind: ServiceAccount, name: valkey-deployer, namespace: valkey-dev}
---
# The Pod that runs Pulumi authenticates the operator's requests with a TokenReview and a SubjectAccessReview.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: valkey-dev-deployer-auth-delegator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:auth-delegator"}
subjects:
  - {kind: ServiceAccount, name: valkey-deployer, namespace: valkey-dev}
---
apiVersion: pulumi.com/v1
kind: Stack
metadata: {name: valkey, namespace: valkey-dev}
spec:
  serviceAccountName: valkey-deployer
  # Your copy of this repository. For a private one, add `gitAuth`.
  projectRepo: https://git.example.com/platform/valkey.git
  branch: main
  stack: dev
  backend: s3://my-pulumi-state
  # A wrong backend must be an error. A new, empty stack of the same name would adopt the instances.
  useLocalStackOnly: true

  # Update even if the branch has no new commit, so that manual changes are reverted.
  refresh: true
  continueResyncOnCommitMatch: true
  resyncFrequencySeconds: 600
  # Deleting this object must not delete the instances.
  destroyOnFinalize: false

  envRefs:
    # The operator installs only requirements.txt, and not the checkout's own packages.
    PYTHONPATH: {type: Literal, literal: {value: /share/workspace/components}}
    # Add the credentials of the backend in the same way, unless the ServiceAccount has a workload identity.
    PULUMI_CONFIG_PASSPHRASE: {type: Secret, secret: {name: pulumi, key: passphrase}}
  workspaceTemplate:
    spec:
      # Pulumi's images lack Python 3.15, so the Pod runs Python's image, and an init container adds the CLI.
      image: python:3.15.2
      env:
        - {name: PATH, value: "/share/bin:/usr/local/bin:/usr/bin:/bin"}
        - {name: HOME, value: /share/home}
      resources:
        requests: {cpu: 100m, memory: 1Gi}
      podTemplate:
        spec:
          initContainers:
            - name: install-pulumi
              image: pulumi/pulumi-base:3.284.0
              # The operator runs the Pod as user 1000, and Pulumi needs an entry for it in /etc/passwd.
              command:
                - sh
                - -ec
                - |
                  cp -R /pulumi/bin /share
                  mkdir -p /share/home
                  echo pulumi:x:1000:1000::/share/home:/bin/sh > /share/passwd
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              volumeMounts: [{name: share, mountPath: /share}]
          containers:
            - name: pulumi
              volumeMounts: [{name: share, mountPath: /etc/passwd, subPath: passwd, readOnly: true}]
