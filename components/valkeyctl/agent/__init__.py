"""The agent: a sidecar that gates the server's start, answers probes, syncs config, reconciles and fails over.

Modules that are needed before the server starts must import quickly. The Kubernetes client and the planners are
imported only once the server runs (ADR 0011).
"""
