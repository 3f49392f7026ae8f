"""The template of a server Pod."""
