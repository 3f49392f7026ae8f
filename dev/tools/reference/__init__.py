"""Generators of the files that follow from the argument models and the policy rules."""
