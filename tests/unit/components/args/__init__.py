"""Unit tests of `valkey_components.args`."""
