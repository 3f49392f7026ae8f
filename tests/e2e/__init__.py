"""End-to-end tests that run real Pulumi against the local Kubernetes cluster."""
