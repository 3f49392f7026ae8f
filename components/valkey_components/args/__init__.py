"""The instance spec: pydantic models of the component arguments and the stack config, and their validation."""
