"""Tests that start Valkey or Sentinel processes, or install or build something. The folders mirror tests/unit."""
