"""The protection of the server container from the OOM killer (ADR 30)."""
