"""The agents' additions to Valkey's cluster failover: startup rules, forced failover, and a check of the primary."""
