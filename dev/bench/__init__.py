"""Benchmarks of the product against kubectl and valkey-cli. See README.md."""
