"""The instance spec: pydantic models of what a user may write, and their validation."""
