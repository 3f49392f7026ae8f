"""End-to-end tests of changes to the volumes, and of rollouts of the only copy."""
