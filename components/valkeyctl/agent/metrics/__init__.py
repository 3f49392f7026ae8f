"""Prometheus metrics of the agent, for the facts that the server does not report. See docs/reference/metrics.md."""
