"""The probes of the local server, and with them whether the PodDisruptionBudget lets a drain evict a Pod (ADR 20)."""
