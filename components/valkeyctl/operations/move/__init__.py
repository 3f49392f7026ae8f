"""The move of replicas to an empty Kubernetes node, which restores fault tolerance after drains (ADR 17)."""
