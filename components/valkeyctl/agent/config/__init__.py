"""Synchronization of the local server's directives, ACL users and certificates with the spec."""
