"""The sidecar in each Pod: it gates the server's start, reports its status, and repairs faults and config drift.

The Kubernetes client and the planners are imported only after the server has started (ADR 0051).
"""
