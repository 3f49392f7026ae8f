"""Memory limits and volumes, on real Pods with real cgroup limits."""
