"""Outages of Kubernetes nodes and of the API server. These tests need the local cluster to themselves."""
