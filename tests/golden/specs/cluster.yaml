# A cluster with every default.
valkey:instances:
  sessions:
    architecture: cluster
