"""The Kubernetes client, and the objects that `pulumi up` and the agents read and write."""
