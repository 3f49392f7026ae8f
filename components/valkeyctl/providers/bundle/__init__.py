"""The code that the agent and the Jobs run, packed for a ConfigMap."""
