"""Checks of the image, `valkey.conf` and the ACL users: a dry run before the update, and verification after it."""
