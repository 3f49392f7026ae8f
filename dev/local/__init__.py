"""A local Kubernetes cluster and Pulumi toolchain on one Linux host, for development, tests and CI.

This package and the product do not import each other; users with `pulumi` and a kubeconfig do not need it. `tools`
provides the binaries, `images` the container images, `packages` the Debian packages and `cluster` the control plane and
nodes. The command line is `python -m dev.local`.
"""
