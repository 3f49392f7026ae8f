"""Shared support for the end-to-end tests, which run real Pulumi against the local Kubernetes cluster.

`sandbox` gives each test its own namespace and Pulumi backend. `program` runs Pulumi, `events` parses its event log,
and `kube` is the Kubernetes API client. `probe` (clusters) and `replication_probe` (replication groups) check health
without using product code. `client` and `writer` read and write keys from a Pod. `deployment`, `cluster`, `replication`
and `group_pair` wrap deployed instances, and `pod_processes` signals the processes in their Pods.
"""
