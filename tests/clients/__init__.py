"""Real client libraries against the built-in ACL rules."""
