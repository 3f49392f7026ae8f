"""Observation, planning and execution for the Sentinels that monitor one primary."""
