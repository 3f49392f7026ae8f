"""Integration tests that run real agent and Valkey processes without Kubernetes."""
