"""Fault injection tests for replication groups, with real agents and servers."""
