"""Connections to Valkey servers: the client, its pool and TLS."""
