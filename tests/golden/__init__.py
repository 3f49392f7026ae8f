"""Golden manifests: the Kubernetes objects that the components render for a few stack configs.

`specs/NAME.yaml` is the `config` section of a stack file, and `manifests/NAME.yaml` is its rendered output.
`make golden` regenerates the manifests, and `tests/unit/components/test_golden.py` fails when they are out of date.

The manifests contain the objects that go through the Kubernetes provider. Objects that a dynamic provider writes at
deployment time (the Namespace, generated Secrets, the agent's ConfigMap) are not included.
"""
