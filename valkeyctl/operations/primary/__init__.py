"""Planned changes of the primary: its placement, and the switchover."""
