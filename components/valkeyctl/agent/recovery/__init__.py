"""Recovery of the local server from faults that a restart by the kubelet does not fix."""
