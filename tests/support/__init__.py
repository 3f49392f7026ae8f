"""Helpers that several suites share. Those of one suite stand beside its tests."""
