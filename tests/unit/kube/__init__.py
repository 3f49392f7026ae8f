"""Unit tests of `valkeyctl.kube`, against an in-process API server."""
