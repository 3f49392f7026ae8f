"""The changes that `pulumi up` makes after the preflight checks, and before Pulumi writes an instance's objects."""
