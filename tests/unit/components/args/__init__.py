"""Unit tests of `components.args`."""
