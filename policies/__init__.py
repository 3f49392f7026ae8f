"""A Pulumi policy pack for Valkey on Kubernetes. It is self-contained, so it can be copied to other programs."""
