"""A standby at a second site."""
