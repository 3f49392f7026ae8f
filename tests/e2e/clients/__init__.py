"""Real client libraries during planned changes and a crash."""
