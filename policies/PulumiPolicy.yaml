description: Security, availability and data safety rules for Valkey on Kubernetes
version: 0.10.0
runtime:
  name: python
  options:
    # No `virtualenv`: the pack runs with the first Python on PATH, like the program.
    toolchain: pip
