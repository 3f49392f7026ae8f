"""Observation, planning and execution for the `cluster` topology."""
