"""Checks that refuse an update before its first write."""
