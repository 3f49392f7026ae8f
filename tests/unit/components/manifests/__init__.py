"""Unit tests of `valkey_components.manifests`."""
