# Copies the data of the instance `sessions` to the instance `carts` in the same namespace; see docs/how-to/copy-data.md.
# Set your own Services in `args` (`<instance>-rw` for a replication group), and their password Secrets in `volumes`.
apiVersion: batch/v1
kind: Job
metadata:
  name: copy-data
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      # Namespaces that `pulumi up` creates enforce the `restricted` Pod Security Standard.
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: copy
          image: python:3.13-slim
          command:
            - sh
            - -c
            # The package is pinned by hash, because it has access to both passwords.
            - >-
              python -c 'import valkey' 2>/dev/null || { printf '%s' 'valkey==6.2.0
              --hash=sha256:7337c493ce55d7fe58ab44c93c37f56552dad75f9512e97c5808374ab5af4939
              --hash=sha256:94a12c87cd070e356b2c89e2946fa582d9f65ec2e003ab1867e987220e2beae8' >/tmp/requirements.txt &&
              pip install --quiet --no-cache-dir --require-hashes --target /tmp/lib -r /tmp/requirements.txt; } &&
              exec python /script/copy_data.py "$@"
            - copy
          args: [sessions, carts, --from-password, /from/password, --to-password, /to/password]
          env:
            - {name: PYTHONPATH, value: /tmp/lib}
            - {name: HOME, value: /tmp}
          resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: script, mountPath: /script}
            - {name: from, mountPath: /from}
            - {name: to, mountPath: /to}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: script, configMap: {name: copy-data}}
        - {name: from, secret: {secretName: sessions-auth}}
        - {name: to, secret: {secretName: carts-auth}}
