name: valkey
description: Valkey on Kubernetes, with failover, scaling and rolling updates
runtime:
  name: python
  options:
    # No `virtualenv`: the first Python on PATH runs the program, so any active environment works.
    toolchain: pip
stackConfigDir: stacks
options:
  # Refresh before every update, so that drift is detected and reverted.
  refresh: always
config:
  valkey:kubernetes:
    type: object
    description: "The kubeconfig context and the namespace of the instances (docs/reference/stack-config.md)"
    default: {}
  valkey:defaults:
    type: object
    description: "Default values for all instances (docs/reference/stack-config.md)"
    default: {}
  valkey:instances:
    type: object
    description: "The spec of each instance, by name (docs/reference/stack-config.md)"
    default: {}
