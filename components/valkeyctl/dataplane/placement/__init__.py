"""The placement of members on Kubernetes nodes and in zones: which losses it tolerates, and the best primaries."""
