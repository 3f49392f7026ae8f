"""The checks behind the rules: pure functions from resources to violations, with one module per topic."""
