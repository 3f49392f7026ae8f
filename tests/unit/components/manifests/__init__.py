"""Unit tests of `components.manifests`."""
