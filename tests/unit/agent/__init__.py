"""Unit tests of `valkeyctl.agent`. They need neither Valkey nor Kubernetes."""
