"""Tests of the handling of memory limits during an update."""
