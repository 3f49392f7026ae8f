"""The commands that the product sends to a cluster, but that no ACL rule can name on every version."""

CLUSTER_COMMANDS_SINCE_9 = ("cluster|getslotmigrations", "cluster|migrateslots")
"""The commands of atomic slot migration. Servers before 9.0 reject these names even in ACL rules."""
