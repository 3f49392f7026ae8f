"""Rolling updates, upgrades and switchovers of a cluster."""
