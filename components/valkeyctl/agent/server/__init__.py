"""The local Valkey server: connections to it, its polled state, and its files."""
