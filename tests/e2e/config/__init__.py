"""Changes to settings, passwords and certificates of a running instance."""
