"""Reconciliation by the agents between two runs of `pulumi up`."""
