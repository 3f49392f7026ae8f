"""The code of the Jobs that move an instance's data to and from backup storage. It runs in the cluster."""
