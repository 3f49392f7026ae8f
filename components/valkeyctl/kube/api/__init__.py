"""Access to the Kubernetes API server: credentials, requests, watches and port-forwarding."""
