"""Startup rules and failover for each mode: cluster, manual, Sentinel and Lease."""
