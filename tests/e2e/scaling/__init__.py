"""Scale-out and scale-in of a cluster, also when interrupted."""
