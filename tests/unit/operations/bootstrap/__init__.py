"""Tests of the deployer's side of a bootstrap."""
