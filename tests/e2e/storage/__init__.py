"""Volumes, pausing and `pulumi destroy`."""
