"""The two Leases of an instance: one for reconciles, and one that names the primary."""
