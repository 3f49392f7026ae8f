description: Security, availability and data safety rules for Valkey on Kubernetes
runtime:
  name: python
  options:
    # No `virtualenv`: the pack runs with the first Python on PATH, like the program.
    toolchain: pip
