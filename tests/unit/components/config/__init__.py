"""Unit tests of `valkey_components.config`."""
