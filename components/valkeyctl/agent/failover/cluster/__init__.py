"""What the agents add to the failover of the cluster bus: startup rules, takeover, and checks of the upstream."""
