"""End-to-end tests of backups, restores and imports."""
